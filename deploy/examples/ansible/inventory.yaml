weavemesh:
  hosts:
    host1:
      mesh_targets: ""    # it joins nobody, so it creates the mesh
    host2:
  vars:
    ansible_user: root
    mesh_address: https://example.org/weavemesh
    mesh_key: "FINGERPRINT"
    mesh_targets: host1
    mesh_options:
      WEAVEMESH_IPALLOC_RANGE: 10.32.0.0/12
      WEAVEMESH_ADMIN: ""    # what `weavemesh admin show` prints, once the mesh has an admin key
