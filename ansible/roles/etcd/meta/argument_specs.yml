---
argument_specs:
  exchange:
    short_description: Removes a lost member from the cluster; runs on another member
    options:
      etcd_joining:
        description: The lost member's name.
        type: str
        required: true
  serves:
    short_description: Checks whether a member is healthy
  rejoin:
    short_description: Adds a member without data to the cluster, and starts it
  main:
    short_description: A member of the etcd cluster that holds the cluster's records
    description:
      - Only members and replicas, with certificates from the cluster's etcd CA, can connect.
    options:
      etcd_members:
        description: The inventory names of all members; 1, 3 or 5.
        type: list
        elements: str
        default: "{{ groups['novacron_etcd'] }}"
      etcd_data_dir:
        description: The member's data directory.
        type: path
        default: /var/lib/etcd/novacron
      etcd_quota_bytes:
        description: The database size above which etcd refuses writes.
        type: int
        default: 2147483648
