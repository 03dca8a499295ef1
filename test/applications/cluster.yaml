# What the suite's applications may do on a secured cluster. Tests append to this file, so the
# section applications must be the last.
applications:
  shop:
    writes: [transfers, orders, jobs]
  bank:
    reads: [transfers]
    writes: [ledger]
  totals:
    kind: streams
    reads: [orders]
    writes: [totals]
  worker:
    kind: share
    reads: [jobs]
    groups: [workers]
  deployment:
    owns: [service-*]
    groups: [service-*]
    transactionalIds: [service-*]
  sensor:
    writes: [readings]
  pipeline:
    reads: [orders]
    writes: [shipments]
  archive:
    reads: [transfers, orders, readings]
  # The Go client that checks the results.
  auditor:
    reads: [transfers, ledger, orders, totals, shipments, jobs, readings]
