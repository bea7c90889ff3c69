# An Ansible play that restarts the servers behind tcpffee one at a time, while the others serve all
# clients. A broken release stops the play at the first server, which stays out. Mend the release,
# and run the play again.
#
#   ansible-playbook -i inventory rolling-release.yml -e release_unit=myapp
#
# The inventory names the proxies, and each server as tcpffee.toml does. Every server needs a
# health check. The commands run on the first proxy, and apply to its whole cluster.
#
#   [proxies]
#   10.77.0.1
#   [servers]
#   10.77.0.100
#   birch.example.com release_address=10.77.0.101
#
#   variable                 default         meaning
#   release_unit                             the systemd unit to restart
#   release_address          the host's name the server's address or name in tcpffee.toml
#   release_idle_seconds     10              a client moves after this time without a connection
#   release_drain_seconds    600             about how long to wait for the last client
#   release_cut_clients      false           after that wait, cut the clients instead of failing
#   release_start_seconds    120             how long the server may take to pass its checks
#
# Servers that are out or dead go first, so that no second server is taken out meanwhile. The play
# enables them too. Skip a machine that is off or must stay out with --limit '!NAME'.
---
- name: Look at all servers before any is changed
  hosts: servers
  gather_facts: false
  any_errors_fatal: true
  vars:
    pattern: '\[?{{ release_address | default(inventory_hostname) | regex_escape }}\]?:\d+$'
    targets: "{{ (status.stdout | from_json).groups | subelements('targets') }}"
    own_groups: >-
      {{ (targets | selectattr('1.target', 'match', pattern) | list
      + targets | selectattr('1.address', 'match', pattern) | list) | map('first') | list }}
  tasks:
    - name: Read the status
      ansible.builtin.command: tcpffee status --json
      delegate_to: "{{ groups.proxies[0] }}"
      become: true
      run_once: true # noqa: run-once[task]
      check_mode: false
      register: status
      changed_when: false
      failed_when: not status.stdout # an unhealthy node exits with 1, but prints its status

    - name: Require a unit, a group and a health check
      ansible.builtin.assert:
        that:
          - release_unit is defined
          - own_groups | length > 0
          - own_groups | map(attribute='healthchecks') | map('rejectattr', 'fall_action', 'eq', 'Up') | map('list') is all
        fail_msg: >-
          Set release_unit. tcpffee must have a group at {{ release_address | default(inventory_hostname) }},
          and each group there needs a health check whose fall_action is not "Up".
        quiet: true

    - name: Find the servers that are out
      ansible.builtin.group_by:
        key: release_first
      when: own_groups | rejectattr('status', 'eq', 'Up') | list | length > 0
      changed_when: false

- name: Release to one server at a time
  hosts: "{{ groups.release_first | default([]) + ['servers'] }}"
  serial: 1
  gather_facts: false
  become: true
  vars:
    proxy: "{{ groups.proxies[0] }}"
    server: "--host {{ release_address | default(inventory_hostname) | quote }}"
    rebalance: tcpffee sticks rebalance --idle {{ release_idle_seconds | default(10) }}
  tasks:
    - name: Send new clients to the other servers
      ansible.builtin.command: tcpffee drain {{ server }} --keep
      delegate_to: "{{ proxy }}"
      register: drain
      changed_when: drain.stdout is search(' -> | stays ')

    # Each attempt moves the clients that have become idle since the last one. After a failure the
    # server still runs, and stays drained until the next run or `tcpffee enable`.
    - name: Move idle clients until the server is empty
      ansible.builtin.shell: "{{ rebalance }} && tcpffee drain {{ server }} --keep --wait --timeout 2"
      delegate_to: "{{ proxy }}"
      register: emptied
      until: emptied is succeeded
      retries: "{{ [release_drain_seconds | default(600) | int // 3, 1] | max }}"
      delay: 1
      changed_when: emptied.stdout is not match('0 clients moved')
      ignore_errors: "{{ release_cut_clients | default(false) | bool }}"

    - name: Give the remaining clients another server when they reconnect
      ansible.builtin.command: tcpffee disable {{ server }} --keep
      delegate_to: "{{ proxy }}"
      when: emptied is failed
      changed_when: true

    # Put the tasks of your release here. The old program must have ended after the last one.
    - name: Restart the server
      ansible.builtin.systemd:
        name: "{{ release_unit }}"
        state: restarted

    - name: Enable the server when it passes its checks
      ansible.builtin.command: tcpffee enable {{ server }} --wait --timeout {{ release_start_seconds | default(120) }}
      delegate_to: "{{ proxy }}"
      changed_when: true

    - name: Give the server its share of the clients
      ansible.builtin.command: "{{ rebalance }}"
      delegate_to: "{{ proxy }}"
      register: shared
      changed_when: shared.stdout is not match('0 clients moved')
