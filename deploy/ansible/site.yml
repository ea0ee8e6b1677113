# Sets up the servers, applies mesh.hcl, and joins the hosts. It is safe to repeat: see `caserver help ansible`.
# caserver must be installed on this machine, and on all machines of the inventory.
- name: Set up the servers
  hosts: caserver_servers
  gather_facts: false
  vars: &shared
    # It holds the cluster secret and the management token. Keep it safe, and out of git.
    cluster_dir: "{{ playbook_dir }}/cluster"
    # Runs caserver on this machine as in an admin shell. The token stays in its file.
    as_admin: [bash, -c, '. "$0" && exec caserver "$@"', "{{ cluster_dir }}/admin.env"]
    # The playbook sends the cluster secret only while this file exists. A folder from elsewhere lacks it.
    new_file: "{{ cluster_dir }}/.new"
    copied_folder: /run/caserver-folder
  tasks:
    - &refuse_check_mode
      name: Refuse check mode
      ansible.builtin.assert:
        that: not ansible_check_mode
        fail_msg: This playbook has no check mode. To see what mesh.hcl would change, run `caserver apply -dry-run mesh.hcl`.
        quiet: true
      run_once: true

    - name: Look for an installed server
      ansible.builtin.stat:
        path: /etc/caserver/conf.d/agent.hcl
        get_checksum: false
      register: settings

    - name: Require the folder of a cluster that exists
      ansible.builtin.assert:
        that: >-
          (cluster_dir ~ '/admin.env') is file
          or not ansible_play_hosts | map('extract', hostvars, ['settings', 'stat', 'exists']) is any
        fail_msg: The servers belong to a cluster, but its folder is missing. Copy that folder to {{ cluster_dir }}.
        quiet: true
      run_once: true

    - name: Write the folder of a new cluster
      ansible.builtin.command:
        argv: "{{ ['caserver', 'init', '-domain=' ~ caserver_domain, '-out=' ~ cluster_dir] + names | zip(addresses) | map('join', '=') | list }}"
        creates: "{{ cluster_dir }}/admin.env"
      vars:
        names: "{{ groups.caserver_servers }}"
        addresses: "{{ names | map('extract', hostvars, 'ansible_host') | list }}"
      register: folder
      delegate_to: localhost
      run_once: true

    - name: Note that the cluster is new
      ansible.builtin.copy:
        content: "While this file exists, the playbook sends the cluster secret to empty servers.\n"
        dest: "{{ new_file }}"
        mode: "0600"
      when: folder is changed
      delegate_to: localhost
      run_once: true

    # A stolen server could claim to be empty, and would then get the present secret.
    - name: Keep the cluster secret from empty servers once the cluster has started
      ansible.builtin.assert:
        that: settings.stat.exists or new_file is file
        fail_msg: >-
          {{ inventory_hostname }} has no server, and the cluster may have started already.
          Follow `caserver help lost-server`, or `caserver help servers` for a new server.
          If no server has ever run with this folder, as after `caserver init -restore`, create the file {{ new_file }}.
        quiet: true

    - name: Install the server
      block:
        - name: Copy the folder of the server
          ansible.builtin.copy:
            src: "{{ cluster_dir }}/{{ inventory_hostname }}/"
            dest: "{{ copied_folder }}/"
            mode: "0600"
            directory_mode: "0700"
          when: not settings.stat.exists
          no_log: true

        - name: Install and start the server
          ansible.builtin.command:
            argv: [caserver, install, -format=json, "{{ '/etc/caserver' if settings.stat.exists else copied_folder }}"]
          register: server
          changed_when: server.rc == 0 and (server.stdout | from_json).Changed
      always:
        - name: Delete the copied folder
          ansible.builtin.file:
            path: "{{ copied_folder }}"
            state: absent

    - name: Require all servers for the first start
      ansible.builtin.assert:
        that: new_file is not file or ansible_play_hosts == ansible_play_hosts_all
        fail_msg: >-
          A new cluster starts only when all its servers run.
          Repair {{ ansible_play_hosts_all | difference(ansible_play_hosts) | join(', ') }}, and run the playbook again.
        quiet: true
      run_once: true

    - name: Manage the cluster from this machine
      delegate_to: localhost
      run_once: true
      block:
        - name: Wait for the root CA
          ansible.builtin.command:
            argv: "{{ as_admin + ['roots', '-format=pem'] }}"
          register: roots
          until: roots.rc == 0 and roots.stdout != ''
          retries: 30
          delay: 1
          changed_when: false

        - name: Note that the cluster has started
          ansible.builtin.file:
            path: "{{ new_file }}"
            state: absent

        - name: Apply mesh.hcl
          ansible.builtin.command:
            argv: "{{ as_admin + ['apply', '-format=json', playbook_dir ~ '/mesh.hcl'] }}"
          register: mesh
          changed_when: mesh.rc == 0 and (mesh.stdout | from_json).Changed

        - name: Show what apply has reported
          ansible.builtin.debug:
            msg: "{{ report | items2dict }}"
          vars:
            shown: [Changes, Access, Effects, Warnings, Undeclared]
            report: "{{ mesh.stdout | from_json | dict2items | selectattr('key', 'in', shown) | selectattr('value') | list }}"
          when: report | length > 0

- name: Join the hosts
  hosts: caserver_hosts
  gather_facts: false # a revoked host may be off, or obey a thief: nothing contacts a host before the leader has accepted its name
  vars:
    <<: *shared
    report_retries: 15 # further questions about a host that has not reported yet, or has a problem; 4 s apart
    answer: "{{ invitation.stdout | default('{}', true) | from_json }}"
  tasks:
    - *refuse_check_mode

    - name: Refuse two names for one machine
      ansible.builtin.assert:
        that: twins | length == 0
        fail_msg: "{{ twins | join(' and ') }} have the same ansible_host. Give each machine one name, with all its services."
        quiet: true
      vars:
        machines: "{{ groups.caserver_hosts | map('extract', hostvars) | selectattr('ansible_host', 'defined') | list }}"
        ports: "{{ machines | map(attribute='ansible_port', default=22) | list }}"
        addresses: "{{ machines | map(attribute='ansible_host') | zip(ports) | map('join', ':') | list }}"
        groups_by_address: "{{ addresses | zip(machines | map(attribute='inventory_hostname')) | groupby('0') | map('last') | list }}"
        twins: "{{ groups_by_address | selectattr('1', 'defined') | flatten(1) | map('last') | list }}"
      run_once: true

    - name: Check the variables of the host
      ansible.builtin.assert:
        that:
          - caserver_services is mapping and caserver_services | length > 0
          - caserver_services.values() | map('type_debug') | reject('in', ['list', 'AnsibleSequence']) | list == []
          - caserver_names | default([]) | type_debug in ['list', 'AnsibleSequence']
          - query('varnames', '^caserver_(?!(domain|names|services)$)') == []
        fail_msg: >-
          Write `caserver_services: {web: [FLAG, ...], db: []}`, and optionally `caserver_names: [FLAG, ...]`.
          The only other variable that begins with caserver_ is caserver_domain.
        quiet: true

    # The tasks that handle a join string show nothing. So each is followed by one that reports its failure.
    - name: Invite the host unless it has joined
      ansible.builtin.command:
        argv: "{{ as_admin + ['invite', inventory_hostname, '-ensure', '-format=json'] + services + caserver_names | default([]) }}"
      vars:
        services: "{{ caserver_services | map('regex_replace', '^', '-service=') | list }}"
      delegate_to: localhost
      register: invitation
      changed_when: invitation.rc == 0 and (invitation.stdout | from_json).Changed
      failed_when: false
      no_log: true

    - name: Leave out a revoked host
      when: answer.Barred | default(false)
      block:
        - name: Report the revoked host
          ansible.builtin.debug:
            msg: "Left out {{ inventory_hostname }}: its name is barred until `caserver readmit {{ inventory_hostname }}`."

        - name: End the play for the revoked host
          ansible.builtin.meta: end_host

    - name: Report a failed invitation
      ansible.builtin.fail:
        msg: "{{ invitation.stderr | default(invitation.msg, true) }}"
      when: invitation.rc != 0

    - name: Ask the machine which host it is
      ansible.builtin.command:
        argv: "{{ ['caserver', 'install', '-dry-run', '-format=json', '-service=' ~ service, '-out=/run/caserver/' ~ service] + caserver_services[service] }}"
      vars:
        service: "{{ caserver_services | first }}"
      register: machine
      changed_when: false

    - name: List the hosts
      ansible.builtin.command:
        argv: "{{ as_admin + ['hosts', '-format=json'] }}"
      register: listing
      changed_when: false
      delegate_to: localhost
      run_once: true

    # Otherwise a wrong address would give another host these services, or replace its identity.
    - name: Require the right machine
      ansible.builtin.assert:
        that: owners == ([answer.Host.ID] if answer.Host.Joined else [])
        fail_msg: >-
          {{ 'This machine is another host, see `caserver hosts read ' ~ owners[0] ~ '`' if owners else 'This machine has not joined as ' ~ inventory_hostname }};
          nothing on it has changed. Correct ansible_host, or the name of the host, in the inventory.
          {{ '' if owners else 'If the machine was rebuilt, run `caserver hosts delete ' ~ inventory_hostname ~ ' -rejoin`, and then the playbook.' }}
        quiet: true
      vars:
        own_id: "{{ (machine.stdout | from_json).HostID | default('none', true) }}"
        owners: "{{ listing.stdout | from_json | selectattr('Joined') | map(attribute='ID') | select('match', own_id) | list }}"

    - name: Join, and start the workload agent for each service
      ansible.builtin.command:
        argv: "{{ ['caserver', 'install', '-format=json', '-service=' ~ item.key, '-out=/run/caserver/' ~ item.key] + item.value + join_flags }}"
        stdin: "{{ omit if answer.Host.Joined else answer.Host.Join }}" # other users can see arguments
      vars:
        join_flags: "{{ [] if answer.Host.Joined else ['-join-file=-'] }}"
      loop: "{{ caserver_services | dict2items }}"
      register: agent
      changed_when: agent.rc == 0 and (agent.stdout | from_json).Changed
      failed_when: false
      no_log: true

    - name: Report a failed installation
      ansible.builtin.fail:
        msg: "{{ failures[0].stderr | default(failures[0].msg, true) }}"
      vars:
        failures: "{{ agent.results | rejectattr('rc', 'eq', 0) | list }}"
      when: failures | length > 0

    - name: Note the latest reports of the hosts
      ansible.builtin.command:
        argv: "{{ as_admin + ['hosts', '-format=json'] }}"
      register: reported
      changed_when: false
      delegate_to: localhost
      run_once: true

    # This run, or an interrupted one, may have changed the names. Without a change, no program is reloaded.
    - name: Let the agent ask for its names now, rather than within a minute
      ansible.builtin.command:
        argv: [systemctl, reload, caserver-workload]
      changed_when: false

    # An agent that runs proves nothing: its program may fail to reload, or refuse the new files. Nor does an earlier report.
    # The agent reports a service again when its program has the leaf with the present names, or when that has failed.
    - name: Ask the servers about the host
      vars:
        host: "{{ verdict.stdout | default('{}', true) | from_json }}"
        before: "{{ reported.stdout | from_json | selectattr('ID', 'eq', answer.Host.ID) | first | default({}) }}"
        reports: "{{ host.SettledAt | default({}) | dict2items | selectattr('key', 'in', caserver_services) | list }}"
        earlier: "{{ reports | select('in', before.SettledAt | default({}) | dict2items) | list }}"
        awaited: "{{ (earlier + reports | rejectattr('value') | list) | map(attribute='key') | list }}"
      block:
        - name: Wait until each service has reported its files
          ansible.builtin.command:
            argv: "{{ as_admin + ['hosts', 'read', '-id=' ~ answer.Host.ID, '-format=json'] }}"
          register: verdict
          until: >-
            host.Presence | default('') == 'connected' and 'Problems' not in host and awaited | length == 0
            and caserver_services | list is subset(host.Confirmed | default([]) + host.Written | default([]))
          retries: "{{ report_retries }}"
          delay: 4
          changed_when: false
          no_log: true # only to keep a failure short
          delegate_to: localhost
      rescue:
        - name: Report the problems of the host
          ansible.builtin.fail:
            msg: "{{ problems + late + [verdict.stderr or 'For details, run: caserver hosts read ' ~ inventory_hostname] }}"
          vars:
            found: "{{ host.Problems | default([]) }}"
            problems: "{{ found | map(attribute='Service') | zip(found | map(attribute='Problem')) | map('join', ': ') | list }}"
            late: "{{ awaited | map('regex_replace', '$', ': its agent has not reported that the program is loaded') | list }}"

- name: Check the cluster
  hosts: caserver_servers:caserver_hosts
  gather_facts: false
  vars: *shared
  tasks:
    # Among others, it fails while a revocation is unfinished: services then still accept the host that was left out.
    - name: Run caserver doctor
      ansible.builtin.command:
        argv: "{{ as_admin + ['doctor'] }}"
      register: doctor
      changed_when: false
      failed_when: false
      delegate_to: localhost
      run_once: true

    - name: Show its faults and warnings
      ansible.builtin.debug:
        msg: "{{ (doctor.stdout_lines + doctor.stderr_lines) | reject('match', 'OK |$') | list }}"
      failed_when: doctor.rc != 0
      run_once: true
