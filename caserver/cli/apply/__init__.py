"""``caserver apply`` and ``export``: files that declare the mesh.

Begin with ``mesh``. A file is checked by the servers' own functions, and written through the routes of the single commands.

* ``commands``: the flags. ``run``: plans, writes, and reads the result again. ``report``: prints a plan.
* ``mesh``: the declared objects of all kinds; compares them with a cluster, and exports a cluster.
* ``plan``: a plan, and what each kind of object must offer. ``cluster``: requests, and the condition of each write.
* ``blocks``: reads the tables of a file, and locates their faults. ``hcl``: writes HCL.
* The kinds: ``ca_settings``, ``services``, ``jwt_issuer``, ``auth_methods`` and ``policies``.
* ``method_steps``: the safe order for an auth method and its rules. ``token_access``: what tokens gain and lose.
"""
