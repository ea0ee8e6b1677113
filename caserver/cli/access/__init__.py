"""The commands about tokens, policies, logins and hosts.

* ``mode``: the bootstrap, and turning ACLs on or off. ``tokens``, ``policies``: create, list, change and delete them.
* ``rule_names``: warns of placeholders and wildcards in rules.
* ``new_secrets``: shows or saves a new secret. ``token_files``: whether a token may replace the one in a file.
* ``auth_methods``: auth methods and binding rules. ``login``: ``login`` and ``logout``.
  ``bars``: ``barred`` and ``readmit``.
* ``invite``: makes a join string. ``hosts``: lists, changes and deletes hosts. ``host_texts``: how a host is shown.
* ``review``: collects all that gives access. ``review_rows``: its row for each object. ``review_printer``: its report.
* ``access_repair``: replaces and ends tokens after a theft. ``management``: which tokens count as management tokens.
* ``acl``: the shared requests, and the completion of short IDs. ``texts``: how times, tokens and deletions are shown.
"""
