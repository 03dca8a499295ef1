# The cluster's topics and applications. Edit this file, and run in its directory:
#
#   stele apply cluster.yaml --command-config admin.properties
#
# That is safe to repeat, and deletes nothing. This file has no secrets, so you can keep it in version control.

topics:
  orders:
    partitions: 6 # at most this many instances of an application share the reading
    settings:
      retention.ms: 7d # older records are deleted

# Each person gets a login of their own in clients/NAME, for the console and the commands. A role is viewer, operator or admin.
people:
  # ann: {role: operator}

# Each application gets a user, the permissions for its topics, and ready client files in clients/NAME.
applications:
  shop:
    writes: [orders]
    reads: [orders] # with the group.id "shop"
    # Be notified when the application stops working. Remove the # once it runs.
    # maxDelay: 5m   # no record may wait longer for it
    # maxSilence: 1h # it writes at least this often
