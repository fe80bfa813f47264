id: sales
max_retries: 0
steps:
  - {name: europe, type: exec, payload: {argv: [sh, -c, "echo paris,40 > europe.csv"]}}
  - {name: asia, type: exec, payload: {argv: [sh, -c, "echo tokyo,2 > asia.csv"]}}
  - name: load
    after: [europe, asia]
    type: exec
    payload: {argv: [sh, -c, "cat europe.csv asia.csv > staged.csv && mv staged.csv warehouse/sales.csv"]}
  - {name: announce, after: [load], type: exec, payload: {argv: [echo, sales data loaded]}}
  # Runs only if the load fails, and removes its partial output.
  - {name: clean, after: [load], on_upstream_failure: only, type: exec, payload: {argv: [rm, -f, staged.csv]}}
