"""The frozen output of the released spellings. Scripts parse it, so it never changes.

Only the dispatcher loads these modules. A module with ``COMMANDS`` is named in the rows of ``caserver.commands``.

printer   what all released spellings share: errors as Consul and Go word them, long lists, no colour
phrases   the released wording of each action and usage error
acl       times and deletions below `acl`; its commands are in auth_methods, bootstrap, hosts, policies and tokens
raft      `operator raft`
https_ca  `operator keyring https-ca`
change    rotate, set-config and the other changes of the CA
revoke    revoke
holders   tables, counts and progress of holders
leaves    `connect ca leaf` and `sign`
secret    the waits of `operator keyring change`
snapshot  `snapshot save` and `restore`
"""
