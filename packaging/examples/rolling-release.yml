# An Ansible play that restarts the servers behind tcpffee one at a time, while the others serve all clients.
# The play stops at a service's last working server, which stays in. If the others die while it drains, it is
# enabled again at once. A broken release stops the play at the first server, which stays out. Mend the release,
# and run the play again.
#
#   ansible-playbook -i inventory rolling-release.yml -e release_unit=myapp
#
# The inventory names the proxies, and each server as tcpffee.toml does. Every server needs a health check.
#
#   [proxies]
#   10.77.0.1
#   [servers]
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
  vars: &common
    proxy: "{{ groups.proxies[0] }}" # its commands apply to the whole cluster
    server_address: "{{ release_address | default(inventory_hostname) }}"
    all_groups: "{{ (read.results[0].stdout | from_json).groups }}"
    named_targets: "{{ all_groups | map(attribute='targets') | flatten | selectattr('target', 'match', server_address | regex_escape ~ ':') }}"
    addresses: "{{ named_targets | map(attribute='address') | select | map('regex_replace', ':[0-9]+$', '') | unique + [server_address] }}"
    pattern: '"\[?({{ addresses | map("regex_escape") | join("|") }})\]?:\d+"'
    own_groups: "{{ all_groups | zip(all_groups | map(attribute='targets') | map('to_json')) | selectattr(1, 'search', pattern) | map('first') | list }}"
    everybody: "{{ (read.results[1].stdout | default('{}', true) | from_json).services | default([]) | map(attribute='service') | list }}"
    drain: tcpffee drain --host {{ server_address | quote }} --keep --unless-last
    rebalance: tcpffee sticks rebalance --host {{ server_address | quote }} --idle {{ release_idle_seconds | default(10) }}
  tasks:
    - name: Read the status, and the services with key = "everybody"
      ansible.builtin.command: tcpffee {{ item }} --json
      loop: [status, explain '*']
      delegate_to: "{{ proxy }}"
      become: true
      run_once: true # noqa: run-once[task]
      check_mode: false
      register: read
      changed_when: false
      failed_when: not read.stdout and 'no key of a service' not in read.stderr # an unhealthy node prints its status too

    - name: Refuse a server that the play cannot release safely
      ansible.builtin.assert:
        that:
          - release_unit is defined and own_groups | length > 0
          - own_groups | map(attribute='healthchecks') | map('rejectattr', 'fall_action', 'eq', 'Up') | map('list') is all
          - own_groups | map(attribute='service', default='') | intersect(everybody | map('default', '', true) | list) | length == 0
        fail_msg: Set release_unit. tcpffee must have a group at {{ server_address }}, and each group there needs a health check whose
          fall_action is not "Up". Release a server by hand if it has left DNS, or is in a service with key = "everybody".
        quiet: true

    - name: Find the servers that are out
      ansible.builtin.group_by: { key: release_first }
      when: own_groups | rejectattr('status', 'eq', 'Up') | list | length > 0
      changed_when: false

- name: Release to one server at a time
  hosts: "{{ groups.release_first | default([]) + ['servers'] }}"
  serial: 1
  gather_facts: false
  become: true
  vars: *common
  tasks:
    - name: Send new clients to the other servers
      ansible.builtin.command: "{{ drain }}"
      delegate_to: "{{ proxy }}"
      register: drained
      changed_when: drained.stdout is search(' -> | stays ')

    - name: Empty the server
      block:
        # Each attempt moves the newly idle clients. Only an attempt that has merely timed out is repeated.
        - name: Move idle clients until the server is empty
          ansible.builtin.shell: "{{ rebalance }} || echo 'cannot move the clients' >&2; {{ drain }} --wait --timeout 2"
          delegate_to: "{{ proxy }}"
          register: emptied
          until: emptied is succeeded or emptied.stderr is search('do not stop|no group has a target') or 'is not empty' not in emptied.stderr
          retries: "{{ [release_drain_seconds | default(600) | int // 3, 1] | max }}"
          delay: 1
          changed_when: emptied.stdout is not match('0 clients moved')

      rescue:
        - name: Enable the server if it has become the last working one
          ansible.builtin.command: tcpffee enable --host {{ server_address | quote }}
          delegate_to: "{{ proxy }}"
          when: "'do not stop' in emptied.stderr"
          changed_when: true

        # The server runs on. Unless it is the last working one, it stays drained until you enable it.
        - name: Stop the release
          ansible.builtin.fail: { msg: "{{ emptied.stderr }}" }
          when: emptied.stderr is search('do not stop|cannot move the clients') or 'is not empty' not in emptied.stderr
            or not release_cut_clients | default(false) | bool

        - name: Give the remaining clients another server when they reconnect
          ansible.builtin.command: tcpffee disable --host {{ server_address | quote }} --keep
          delegate_to: "{{ proxy }}"
          changed_when: true

    # Put the tasks of your release here. The old program must have ended after the last one.
    - name: Restart the server
      ansible.builtin.systemd: { name: "{{ release_unit }}", state: restarted }

    # A discovered server may leave DNS while it restarts. tcpffee then removes its group until DNS lists it again.
    - name: Enable the server when it passes its checks
      ansible.builtin.command: tcpffee enable --host {{ server_address | quote }} --wait --timeout {{ release_start_seconds | default(120) }}
      delegate_to: "{{ proxy }}"
      register: enabled
      until: enabled is skipped or 'gave up' in enabled.stderr or enabled.stdout.count(' is Up after ') >= own_groups | length
      retries: "{{ release_start_seconds | default(120) | int // 5 + 1 }}" # 5 s apart
      changed_when: true

    - name: Give the server its share of the clients
      ansible.builtin.command: "{{ rebalance }}"
      delegate_to: "{{ proxy }}"
      register: shared
      changed_when: shared.stdout is not match('0 clients moved')
