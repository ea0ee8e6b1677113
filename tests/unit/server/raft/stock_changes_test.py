"""Why we do not use the changes of servers that pysyncobj offers."""

from __future__ import annotations

import pytest
from pysyncobj.node import Node as StockPeer

from caserver.server.raft.seam import PickleForbidden
from tests.testkit.rigs.stockraft import StockCluster


def test_stock_unpickles_a_change():
    stock = StockCluster("ABC", dynamic=True)
    stock.elect("A", "BC")
    stock.pump("A", "B")
    stock["A"].addNodeToCluster(StockPeer("D"))

    with pytest.raises(PickleForbidden):
        stock.pump("A", "B")


def test_stock_adds_a_server_that_it_has_never_heard_and_loses_its_majority():
    stock, outcomes = StockCluster("A", dynamic=True), []
    stock.elect("A", "")
    stock.heartbeat("A")
    stock["A"]._SyncObj__changeCluster(["add", "B"])
    stock.propose("A", "x", outcomes)
    for _ in range(5):
        stock.heartbeat("A")

    assert ({each.id for each in stock["A"].otherNodes}, outcomes) == ({"B"}, [])
