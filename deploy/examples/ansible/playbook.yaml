# Installs or upgrades weavemesh on one host at a time, and stops at the first host that is not well afterwards.
- name: Run weavemesh
  hosts: weavemesh
  become: true
  gather_facts: false
  # Ansible ends the play when a whole batch has failed.
  serial: 1
  tasks:
    - name: Download install.sh
      ansible.builtin.get_url:
        url: "{{ mesh_address }}/install.sh"
        dest: /run/weavemesh-install.sh
        mode: "0600"
        force: true
      changed_when: false

    - name: Install or upgrade weavemesh
      ansible.builtin.command:
        argv: [sh, /run/weavemesh-install.sh, "{{ mesh_address }}", --key, "{{ mesh_key }}"]
      register: installation
      changed_when: "'is already installed' not in installation.stdout"

    # Another secret would cut a host off from its mesh, so an existing one stays.
    - name: Copy the cluster secret
      ansible.builtin.copy:
        src: secret
        dest: /etc/weavemesh/secret
        mode: "0600"
        force: false
      diff: false

    - name: Write the options
      ansible.builtin.copy:
        content: |
          WEAVEMESH_TARGETS={{ mesh_targets | quote }}
          {% for name, value in mesh_options | dictsort %}
          {{ name }}={{ value | string | quote }}
          {% endfor %}
        dest: /etc/weavemesh/options
        mode: "0644"
      register: options

    - name: Run the service
      ansible.builtin.systemd:
        name: weavemesh
        enabled: true
        state: "{{ 'restarted' if options is changed else 'started' }}"

    # systemd can report the service as started while the agent of a slow host still waits for its address.
    - name: Wait until the agent is ready
      ansible.builtin.command: weavemesh up --wait 300
      changed_when: false

    - name: Wait until all is well
      ansible.builtin.command: weavemesh status
      register: status
      until: status is succeeded
      retries: 30
      delay: 2
      changed_when: false
