"""The only code that uses the cluster secret, and that opens a sealed value. This page is the map for an audit.

**What is secret.** The cluster secret comes from the settings. Everything else is derived from it, or sealed with it:

* derived: the sealing key, the CAs of the servers and of HTTPS, the MAC keys of files and of the audit trail, and the secret
  of the ACL bootstrap
* sealed in the state: the keys of roots, of the CSR and of JWT-SVIDs, an operator's ``PrivateKey``, the tokens of providers,
  and the HMAC key of ACL tokens

The settings may have the cluster secret itself sealed by a key service. ``sealed_secret/`` gives it to the operator's command
that seals it, and gets it back from the command that opens it.

**Who gets what.** The daemon and some commands build a ``Keyring``, only to wrap it in narrow objects. Every other room
gets these objects. They ask the keyring at each use, so a reload that changes the secret (``Keyring.adopt``) reaches them all.
A ``FileKeys`` and a ``NodeIdentity`` are fixed; ``daemon/secret_change.py`` makes their holders ask for new ones.
An ``AuditKey`` is fixed, too, so the audit trail fetches it for each write.

Read the files in this order:

====================  ======================  ====================  ==================================================
File                  Object                  Holder                What the holder can do
====================  ======================  ====================  ==================================================
``keyring``           ``Keyring``             daemon, commands      derive every key; seal and open with AES-GCM
``private_keys``      ``SignOnlyKey``         providers, authority  sign, and read the public key
..                    ``OperatorKey``         settings, providers   compare it, and load it as a ``SignOnlyKey``
``seals``             ``CASeals``             authority             seal and open the keys of roots and of the CSR
..                    ``JWTSeals``            issuer of JWT-SVIDs   seal and open its keys
..                    ``ConfigurationSeals``  settings              the same for an operator's key; read provider tokens
``sealed_values``     ``Verifier``            migration             learn whether a value opens
..                    ``SnapshotKeys``        backups               the same; make and check the seals of a snapshot
..                    ``Resealer``            authority, init       seal a value again with the current secret
..                    ``SecretComparer``      audit trail           learn whether two secrets are equal
``token_key``         ``TokenKey``            access control        hash the secret of a token
``bootstrap_secret``  ``BootstrapSecret``     access control        show and check the secret of the next bootstrap
``audit_keys``        ``AuditKeys``           audit trail           make and check the MACs of lines
``node_identity``     ``NodeIdentity``        links to servers      make TLS contexts as this server
``https_ca``          ``HttpsCA``             API, federation       issue HTTPS certificates; sign the list of CAs
``file_keys``         ``FileKeys``            files in data_dir     make and check the MACs of one kind of file
``raft_keys``         ``RaftKeys``            Raft                  get ``FileKeys`` and a ``NodeIdentity``
``key_ids``           ``KeyIDs``              health, restores      read the public IDs of the secrets
``bundles``           sets of the above       leader, imports
====================  ======================  ====================  ==================================================

**What leaves as text.** Three secrets do, because they are sent or shown: the tokens of a provider, the bootstrap secret, and
the key of one HTTPS certificate. The code for the files in data_dir gets their MAC keys as bytes.
The keys of the expired leaves of a trial are sent, too, but they are no secret.
An operator's key arrives as text, in a request, a settings file or a snapshot of Consul.

``tests/unit/server/keys/wall_test.py`` enforces these rules, and lists each exception with its reason. The wall stops mistakes.
It does not stop injected code, which can read all memory of the process.
"""
