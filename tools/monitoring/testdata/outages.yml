rule_files:
  - ../../../deploy/monitoring/rules.yml
evaluation_interval: 15s
tests:
  - name: a critical alert fires throughout when the last node dies
    interval: 15s
    input_series:
      - series: 'up{cluster="c",job="starling"}'
        values: '1x12 0x60'
      - series: 'starling_finding{cluster="c",finding="NodeIsolated",severity="critical"}'
        values: '1x12 stale'
    promql_expr_test:
      - expr: 'min_over_time((count(ALERTS{severity="critical",alertstate="firing"}) or vector(0))[13m:15s])'
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]
  - name: a critical alert fires throughout when the last target disappears
    interval: 15s
    input_series:
      - series: 'up{cluster="c",job="starling"}'
        values: '1x12 stale'
      - series: 'starling_finding{cluster="c",finding="NodeIsolated",severity="critical"}'
        values: '1x12 stale'
    promql_expr_test:
      - expr: 'min_over_time((count(ALERTS{severity="critical",alertstate="firing"}) or vector(0))[13m:15s])'
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]
  - name: a few failed scrapes of a healthy cluster page nobody
    interval: 15s
    input_series:
      - series: 'up{cluster="c",job="starling"}'
        values: '0 1x8 0 0 0 1x8'
    promql_expr_test:
      - expr: 'max_over_time((count(ALERTS{severity="critical",alertstate="firing"}) or vector(0))[5m:15s])'
        eval_time: 5m
        exp_samples: [{labels: '{}', value: 0}]
  - name: the error rate includes Redis commands and operations in batches
    interval: 15s
    input_series:
      - series: 'starling_http_requests_total{cluster="c",op="put",consistency="one",code="503"}'
        values: '0+15x20'
      - series: 'starling_http_requests_total{cluster="c",op="batch",consistency="one",code="200"}'
        values: '0+15x20'
      - series: 'starling_http_batch_operations_total{cluster="c",op="put",code="503"}'
        values: '0+30x20'
      - series: 'starling_redis_commands_total{cluster="c",op="write",result="unavailable"}'
        values: '0+60x20'
      - series: 'starling_redis_commands_total{cluster="c",op="read",result="ok"}'
        values: '0+45x20'
      - series: 'starling_redis_commands_total{cluster="c",op="other",result="ok"}'
        values: '0+15x20'
    promql_expr_test:
      - expr: 'round(100 * sum(cluster:starling_errors:ratio_rate5m))'
        eval_time: 5m
        exp_samples: [{labels: '{}', value: 70}]
