"""Who has a leaf, who is connected, and how far each holder has followed the roots. This page is the map.

This room decides when a revocation may say "Revoked". A **holder** (``identity``) is a host, token, login or pod with a valid
leaf of a service. It has one or more **processes** (``holding``), and is as far as the slowest of them.

**The sources.** The ``records`` are not in the log. ``node.receipts`` passes them to the other servers, and from level 5 on
``node.record_keeper`` to the disk, so they outlast a restart of all servers. They are lost in a new cluster from a backup, and in an
offline recovery. The state outlasts those, too; ``authority.upkeep.holder_facts`` keeps its failures and exemptions up to date.

==============  ===========================================  ==========================================================
Source          Proves                                       Lasts
==============  ===========================================  ==========================================================
ledger          a leaf was issued, and who has sent its CSR  in the state, until its root is withdrawn
stranded leaf   a holder was behind at a withdrawal          in the state, until that leaf expires
``receipt``     a leaf was sent, also from a cache           in the records, until that leaf expires
``tallies``     no leaf lacks a receipt                      in the records, until those leaves expire
``reported``    which roots and which chain are in effect    in the records; a connected agent sends it again
``contacts``    a process is connected; its services         in the records; a contact ends when its server stops
``failures``    the last report of an agent was a failure    in the state, until its next report or the end of its leaf
dismissal       an operator has declared a process gone      in the state, until its leaves expire
skip            one revocation may go on without a process   in the state, until a restore or a further revocation
==============  ===========================================  ==========================================================

**Which source wins.**

1. A deleted host or token is no holder, whatever else is known (``deleted``). Only a Secret stays one, until its signer
   reports with another token.
2. A report wins over a receipt, because a leaf that was sent is not yet in use. A receipt wins over the ledger.
   An agent with a new token keeps its leaf, so it counts under both tokens until the former one is deleted or dismissed (``heirs``).
3. A process that has announced reports moves only by a report. If the servers have lost it, the process is behind.
4. A call wins over an earlier dismissal, skip or shutdown (``exemptions``), also if only the state shows that call.
   Silence changes nothing but the presence. A call without a valid token (``unrecognized``) does not end a dismissal.
5. The latest list of services wins over the earlier reports of its process. Without a list, nothing is removed.
   A Secret that the list lacks becomes a process of its own, so that an operator can dismiss it without its signer.
6. A cached leaf has one offline holder, "unknown holders", if its records are lost or its server does not answer. Any other
   leaf without a holder may belong to a pod. It makes the result unknown (``doubts``), and no skip gets past that. A loss of
   the records ends a skip or dismissal of unknown holders.

**The way to a verdict.** Read the files in this order:

==============  ======================================================================================================
``presence``    connected, away or unknown; ``disturbances`` remembers why agents may be reconnecting
``processes``   which processes a holder has, and which of them are gone or no longer serve the service
``census``      all holders; ``counting`` finds them in all sources
``evidence``    who has confirmed a goal, who is verified, and who blocks; ``findings`` and ``reasons`` put it in words
``risks``       when a holder that stays behind breaks
==============  ======================================================================================================

``tests/features/search`` tries every short order of events against these rules.

**The other files.**

* ``census_keeper``: keeps the latest census, and decides when to take the next one. Only a fresh census permits a step.
* ``report_table``: stores the reports. ``announcements``: which agents have promised reports.
* ``lost_hosts``: hosts that a restore has lost, and whose agents still call; they only cause a warning.
  ``lost_calls``: checks their proofs, and notes them as contacts.
* ``receipt_eviction``: which receipts a full table drops. ``recent_readers``: which reads of a cached leaf need no receipt.
* ``pods``: which leaves a pod uses, and when it gets new ones. ``pod_table``: the index of their receipts.
* ``remedies``: problem and remedy of a finding, which differ for a Secret of Kubernetes.
* ``progress``: which services have followed a rotation.
  ``reissue``: over how many seconds a rotation replaces the leaves.
"""
