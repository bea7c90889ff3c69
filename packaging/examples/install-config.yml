# An Ansible play that installs tcpffee.toml from a template and applies it, one node at a time. A
# stopped tcpffee is started. Install the package first.
#
#   ansible-playbook -i inventory install-config.yml
#
# Most changes need only a reload. If a change needs a restart, the play changes nothing, and fails
# with the reason. A restart cuts connections, so you must allow it:
#
#   ansible-playbook -i inventory install-config.yml -e tcpffee_allow_restart=true
#
# The play refuses a file with errors, and a change that all nodes of a cluster need at once. A
# refused file does not stay installed. The play stops at a node that does not rejoin its cluster,
# and fails if a node serves nobody at the end. Mend the template, and run the play again.
#
# The inventory names the nodes. Skip a machine that is off with --limit '!NAME'.
#
#   [proxies]
#   10.77.0.1
#   10.77.0.2
#
#   variable                  default                     meaning
#   tcpffee_template          tcpffee.toml.j2             the template, beside this play
#   tcpffee_file              /etc/tcpffee/tcpffee.toml   the file that tcpffee reads
#   tcpffee_file_mode         "0644"                      the file's permissions
#   tcpffee_allow_restart     false                       restart if the change needs it
#   tcpffee_ignore_warnings   false                       restart even if `tcpffee check` warns about the host
#   tcpffee_wait_seconds      60                          about how long a node may take to rejoin and serve
---
- name: Try the new file on all nodes before any is changed
  hosts: proxies
  gather_facts: false
  become: true
  any_errors_fatal: true
  check_mode: false
  vars: &common
    installed_file: "{{ tcpffee_file | default('/etc/tcpffee/tcpffee.toml') }}"

    # These variables describe the node as the latest `tcpffee status --json` has shown it.
    node_status: "{{ status_output.stdout | default('{}', true) | from_json }}"
    raft_node: "{{ node_status.cluster.raft.node | default(none) }}"
    is_standalone: "{{ status_output.stdout != '' and not raft_node }}"
    is_member: "{{ node_status.cluster.raft.stick_table.cluster | default(none) is not none and not raft_node.barred }}"
    serves_nobody: "{{ not is_standalone and (not is_member or raft_node.quorum_lost and raft_node.no_quorum == 'refuse') }}"
    node_problems: "{{ (node_status.health.reasons + node_status.health.warnings) | join('; ') if status_output.stdout else status_output.stderr }}"

    # A reload that is refused for any other reason must not lead to a restart.
    restart_reasons: "{{ preview.stderr_lines | select('search', ': needs a restart$|peers: restart this node') | map('trim') | list }}"
  tasks:
    - name: Write the new file as a draft
      ansible.builtin.template:
        src: "{{ tcpffee_template | default('tcpffee.toml.j2') }}"
        dest: "{{ installed_file }}.draft"
        mode: "0600"
      changed_when: false

    # Unlike a handler, this also finds a change that was installed earlier but never applied. If
    # tcpffee is stopped, the command only checks the draft.
    - name: Compare the draft with the running configuration
      ansible.builtin.shell: |
        draft={{ installed_file | quote }}.draft
        trap 'rm "$draft"' EXIT
        tcpffee reload --dry-run --config "$draft"
      register: preview
      changed_when: false
      failed_when: preview.rc != 0 and restart_reasons | length == 0

    - name: Read the status
      ansible.builtin.command: tcpffee status --json
      register: status_output
      changed_when: false
      failed_when: false # an unhealthy node exits with 1, but prints its status

    # Nodes reject each other while they differ in the clients' key, in the senders of PROXY headers
    # or in the secret. Nodes also expect their peers at their own Raft ports.
    - name: Refuse a change that all nodes need at once
      ansible.builtin.fail:
        msg: >-
          No file was installed, because all nodes need this change at once: {{ changes | join('; ') }}.
          Make the change by hand, as CLUSTER.md describes.
      vars:
        patterns:
          - '(key|key_ipv6_prefix|accept_proxy_from|accept_proxy_optional_from|peer_secret_file): '
          - 'raft_\w+_bind_socket: \S+:(?P<port>\d+) → (?!\S+:(?P=port)\b)'
          - 'warning: .* has changed \(.*TCPFFEE_KEY_'
        # Only a restart applies a changed variable, so the last pattern does not count for a reload.
        pattern: "{{ (patterns if restart_reasons else patterns[:-1]) | join('|') }}"
        changes: "{{ (preview.stdout_lines + preview.stderr_lines) | map('trim') | select('match', pattern) | list }}"
      when: changes | length > 0 and is_member and not serves_nobody and node_status.cluster.peers.peers | length > 1

    - name: Require the permission to restart
      ansible.builtin.fail:
        msg: >-
          No file was installed: {{ restart_reasons | join('; ') }}.
          Run the play again with -e tcpffee_allow_restart=true.
      when: preview.rc != 0 and not tcpffee_allow_restart | default(false) | bool

    - name: Find the nodes that serve nobody
      ansible.builtin.group_by:
        key: tcpffee_first
      when: serves_nobody
      changed_when: false

# Nodes that serve nobody go first, and together: they have no clients to lose, and may need each other for a majority.
- name: Install the file on one node at a time
  hosts: "{{ groups.tcpffee_first | default([]) + ['proxies'] }}"
  serial: ["{{ groups.tcpffee_first | default([]) | length or 1 }}", 1]
  max_fail_percentage: 0
  gather_facts: false
  become: true
  vars: *common
  tasks:
    - name: Keep the previous file
      ansible.builtin.command:
        argv: [cp, -p, "{{ installed_file }}", "{{ installed_file }}.previous"]
        removes: "{{ installed_file }}"
      changed_when: false

    - name: Apply the new file, or restore the previous file
      block:
        - name: Install the file
          ansible.builtin.template:
            src: "{{ tcpffee_template | default('tcpffee.toml.j2') }}"
            dest: "{{ installed_file }}"
            mode: "{{ tcpffee_file_mode | default('0644') }}"
            validate: tcpffee check %s

        - name: Start tcpffee if it is stopped
          ansible.builtin.systemd:
            name: tcpffee
            state: started
          when: not status_output.stdout

        # A needless reload would take a group out again that `tcpffee enable` has brought back against the file.
        - name: Reload if a setting has changed
          ansible.builtin.shell: |
            changes=$(tcpffee reload --dry-run) || exit
            case $changes in *'would change no setting'*) ;; *) tcpffee reload ;; esac
          when: preview.rc == 0
          register: reload
          changed_when: reload.stdout != ''

        # This finds a taken port or an unreadable secret while the old process still serves.
        - name: Check that tcpffee can start on this host
          ansible.builtin.command: tcpffee check
          register: check
          changed_when: false
          failed_when: "check.rc != 0 or 'on this host: ' in check.stdout"
          when: preview.rc != 0 and not tcpffee_ignore_warnings | default(false) | bool

        - name: Restart if the change needs it
          ansible.builtin.systemd:
            name: tcpffee
            state: restarted
          when: preview.rc != 0

      # The next start or package update would otherwise apply the refused file.
      rescue:
        - name: Restore the previous file
          ansible.builtin.shell: |
            file={{ installed_file | quote }}
            if [ -e "$file.previous" ]; then mv "$file.previous" "$file"; else rm -f "$file"; fi
          changed_when: true

        - name: Start tcpffee again if its restart has failed
          ansible.builtin.systemd:
            name: tcpffee
            state: started
          when: status_output.stdout != ''

        - name: Stop at this node
          ansible.builtin.fail:
            msg: The new file could not be applied, see the error above. This node has its previous file again.

    - name: Remove the previous file
      ansible.builtin.file:
        path: "{{ installed_file }}.previous"
        state: absent
      changed_when: false

    # An unchanged node waits too, because an earlier run may have left it outside its cluster. Only a
    # single node that was not restarted may go on serving alone.
    - name: Go on only when the node is back in its cluster
      when: not ansible_check_mode and (preview.rc != 0 or ansible_play_hosts_all | length > 1)
      vars:
        # A node that has never joined a cluster does not wait, because it may need the next node.
        has_never_joined: "{{ status_output.stdout != '' and not node_status.cluster.raft.stick_table.cluster | default(none) }}"
        is_back: "{{ has_never_joined or is_member and raft_node.has_lease }}"
      block:
        # With `failed_when`, Ansible ignores that `until` has run out of attempts. So the next task decides.
        - name: Wait for the cluster
          ansible.builtin.command: tcpffee status --json
          register: status_output
          changed_when: false
          failed_when: false
          until: is_back
          retries: "{{ tcpffee_wait_seconds | default(60) }}"
          delay: 1

        - name: Stop at a node that is not back
          ansible.builtin.fail:
            msg: >-
              This node has the new file, but is not back in its cluster: {{ node_problems }}.
              If another node is at fault, run the play for that node first, with --limit.
          when: not is_back

- name: Require that all nodes serve clients
  hosts: proxies
  gather_facts: false
  become: true
  vars: *common
  tasks:
    - name: Require a usable stick table and a working server
      when: not ansible_check_mode
      vars:
        has_table: "{{ is_standalone or not serves_nobody and (raft_node.has_lease or raft_node.quorum_lost) }}"
        # A group stays Up until its check has failed several times, so the latest results count too.
        working_groups: >-
          {% for group in node_status.groups if group.status == 'Up' and not group.failing
          and not group.healthchecks | rejectattr('fall_action', 'eq', 'Up') | map(attribute='targets') | flatten
          | selectattr('last_result', 'in', ['failed', none]) | list %}group {{ group.id }} {% endfor %}
        serves: "{{ has_table and (node_status.overview.witness or 'group' in working_groups) }}"
        has_several_tables: "{{ 'several nodes have a table' in node_problems }}"
      block:
        - name: Wait until the node serves
          ansible.builtin.command: tcpffee status --json
          register: status_output
          changed_when: false
          failed_when: false
          until: serves or has_several_tables
          retries: "{{ tcpffee_wait_seconds | default(60) }}"
          delay: 1

        - name: Fail if the new cluster needs a choice between tables
          ansible.builtin.fail:
            msg: >-
              The cluster cannot form and serves nobody, because several nodes have a stick table.
              Run `tcpffee cluster form` on the node whose table you want to keep.
          when: has_several_tables

        - name: Fail if the node serves nobody
          ansible.builtin.fail:
            msg: "This node has the new file, but serves nobody: {{ node_problems or 'no server works' }}."
          when: not serves
