# An Ansible play that installs tcpffee.toml from a template and applies it, one node at a time. A
# file with errors is never installed. A stopped tcpffee is started. Install the package first.
#
#   ansible-playbook -i inventory install-config.yml
#
# Most changes need only a reload. If a change needs a restart, the play installs the file on the
# first node, and fails with the reason. A restart cuts connections, so you must allow it:
#
#   ansible-playbook -i inventory install-config.yml -e tcpffee_allow_restart=true
#
# The inventory names the nodes:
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
---
- name: Install the configuration of tcpffee
  hosts: proxies
  serial: 1
  gather_facts: false
  become: true
  vars:
    # A reload that is refused for any other reason must not lead to a restart.
    restart_reasons: "{{ preview.stderr_lines | select('search', ': needs a restart$|peers: restart this node') | map('trim') | list }}"
  tasks:
    - name: Install the file
      ansible.builtin.template:
        src: "{{ tcpffee_template | default('tcpffee.toml.j2') }}"
        dest: "{{ tcpffee_file | default('/etc/tcpffee/tcpffee.toml') }}"
        mode: "{{ tcpffee_file_mode | default('0644') }}"
        validate: tcpffee check %s

    - name: Start tcpffee if it is stopped
      ansible.builtin.systemd:
        name: tcpffee
        state: started

    - name: End here with --check, because the new file is not installed
      ansible.builtin.meta: end_host
      when: ansible_check_mode

    # Unlike a handler, this also finds a file that an earlier run installed but did not apply.
    - name: Compare the file with the running configuration
      ansible.builtin.command: tcpffee reload --dry-run
      register: preview
      changed_when: false
      failed_when: preview.rc != 0 and restart_reasons | length == 0

    # A needless reload would end each `drain` or `disable` that was given without --keep.
    - name: Reload
      ansible.builtin.command: tcpffee reload
      when: preview.rc == 0 and 'would change no setting' not in preview.stdout
      changed_when: true

    - name: Restart if the change needs it
      when: preview.rc != 0
      block:
        - name: Require the permission to restart
          ansible.builtin.fail:
            msg: >-
              The file is installed, but none of its changes apply yet: {{ restart_reasons | join('; ') }}.
              Run the play again with -e tcpffee_allow_restart=true.
          when: not tcpffee_allow_restart | default(false) | bool

        # This finds a taken port or an unreadable secret while the old process still serves.
        - name: Check that tcpffee can start on this host
          ansible.builtin.command: tcpffee check
          register: check
          changed_when: false
          failed_when: "check.rc != 0 or 'on this host: ' in check.stdout"
          when: not tcpffee_ignore_warnings | default(false) | bool

        - name: Restart
          ansible.builtin.systemd:
            name: tcpffee
            state: restarted

        # A standalone node does not wait. Nor does a node of a new cluster, which needs the next node.
        - name: Wait until the node is back in its cluster
          ansible.builtin.command: tcpffee status --json
          vars:
            raft: "{{ (status.stdout | default('{}', true) | from_json).cluster.raft | default({}) }}"
          register: status
          changed_when: false
          failed_when: not status.stdout # an unhealthy node exits with 1, but prints its status
          until: status is succeeded and (not raft.stick_table.cluster | default(none) or raft.node.has_lease)
          retries: 60
          delay: 1
