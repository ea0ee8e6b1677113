from caserver.server.internode.addresses import AddressBook, ServerAddress

BLOCK, HELLO, LOG = (ServerAddress(host, 8300, 8303) for host in ("block", "hello", "log"))


def book():
    made = AddressBook("a", {"a": ServerAddress("own", 8300, 8303), "b": BLOCK})
    made.announce("b", HELLO)
    made.follow({"a": None, "b": LOG})
    return made


def test_all_addresses_are_tried_in_turn():
    addresses, tried = book(), []
    for _ in range(4):
        tried.append(addresses.to_try("b"))
        addresses.failed("b", "no answer")

    assert tried == [BLOCK, HELLO, LOG, BLOCK]
    assert addresses.to_try("c") is None


def test_an_outdated_block_does_not_replace_the_address_in_the_log_while_the_server_is_away():
    addresses = book()
    assert addresses.of("b") == LOG

    addresses.reached("b", BLOCK)

    assert addresses.of("b") == BLOCK


def test_the_address_that_answered_is_used_until_nothing_names_it():
    addresses = book()
    addresses.failed("b", "no answer")
    addresses.reached("b", LOG)
    assert (addresses.of("b"), addresses.to_try("b"), addresses.faults) == (LOG, LOG, {})

    addresses.follow({"b": None})

    assert addresses.of("b") == BLOCK


def test_the_forward_port_comes_from_the_hello_if_the_operator_gave_none():
    addresses = book()
    addresses.follow({"c": ServerAddress("::1", 9300)})
    addresses.announce("c", ServerAddress("::1", 9300, 9303))

    assert (addresses.of("c"), str(addresses.of("c"))) == (("::1", 9300, 9303), "[::1]:9300")


def test_the_links_learn_of_each_change_of_the_other_servers():
    addresses, seen = AddressBook("a", {"b": BLOCK}), []
    addresses.on_change = lambda: seen.append(addresses.wanted)

    for servers in ({"a": HELLO, "b": None}, {"a": HELLO, "b": LOG}, {"b": LOG}):
        addresses.follow(servers)

    assert (seen, addresses.of("c")) == ([{"b": LOG}], None)


def test_a_block_keeps_its_forward_port_and_gets_a_missing_one_from_the_hello():
    addresses = AddressBook("a", {"b": ServerAddress("b", 8300), "c": ServerAddress("c", 8300, 8303)})
    assert addresses.to_try("b") == ("b", 8300, 0)

    for name in "bc":
        addresses.announce(name, ServerAddress("hello", 8300, 9303))

    assert [addresses.to_try(each) for each in "bc"] == [("b", 8300, 9303), ("c", 8300, 8303)]
