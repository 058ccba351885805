# Each alert fires after its fault. Every case is checked before the fault, or within the `for` time
# of the alert, and after it.

rule_files: [../rules/recording.yml, ../rules/alerts.yml]
evaluation_interval: 1m

tests:
  # A coordinator that stops answering during a run; its target stays, or disappears.
  - interval: 1m
    input_series:
      - { series: 'up{job="finetune", instance="c:9095"}', values: '1x9 0x50' }
      - { series: 'finetune_run_state{job="finetune", instance="c:9095", state="training"}', values: '1x9 stale' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 12m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneCoordinatorDown", alertstate="firing", severity="critical", job="finetune", instance="c:9095"}', value: 1 }] }
  - interval: 1m
    input_series:
      - { series: 'up{job="finetune", instance="c:9095"}', values: '1x9 stale' }
      - { series: 'finetune_run_state{job="finetune", instance="c:9095", state="training"}', values: '1x9 stale' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 12m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneCoordinatorDown", alertstate="firing", severity="critical", job="finetune", instance="c:9095"}', value: 1 }] }
  # A run that fails.
  - interval: 1m
    input_series:
      - { series: 'finetune_run_state{job="finetune", instance="c:9095", state="failed"}', values: '0x9 1 stale' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 20m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneRunFailed", alertstate="firing", severity="critical", job="finetune", instance="c:9095"}', value: 1 }] }
  # The state is `training`, but there is no step after minute 9.
  - interval: 1m
    input_series:
      - { series: 'up{job="finetune", instance="c:9095"}', values: '1x60' }
      - { series: 'finetune_run_state{job="finetune", instance="c:9095", state="training"}', values: '1x60' }
      - { series: 'finetune_steps_total{job="finetune", instance="c:9095"}', values: '0+12x9 108x50' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 17m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneNoProgress", alertstate="firing", severity="critical", job="finetune", instance="c:9095"}', value: 1 }] }
  # A run that hangs before its first step.
  - interval: 1m
    input_series:
      - { series: 'up{job="finetune", instance="c:9095"}', values: '1x60' }
      - { series: 'finetune_run_state{job="finetune", instance="c:9095", state="training"}', values: '0x9 1x50' }
      - { series: 'finetune_steps_total{job="finetune", instance="c:9095"}', values: '0x60' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 14m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 17m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneNoProgress", alertstate="firing", severity="critical", job="finetune", instance="c:9095"}', value: 1 }] }
  # A lost worker without a replacement.
  - interval: 1m
    input_series:
      - { series: 'finetune_workers{job="finetune", instance="c:9095", state="lost"}', values: '0x9 1x50' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 11m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 13m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneWorkersMissing", alertstate="firing", severity="critical", job="finetune", instance="c:9095", state="lost"}', value: 1 }] }
  # A lost worker that is replaced at once.
  - interval: 1m
    input_series:
      - { series: 'finetune_workers_lost_total{job="finetune", instance="c:9095"}', values: '0x9 1x50' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 11m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneWorkerLost", alertstate="firing", severity="warning", job="finetune", instance="c:9095"}', value: 1 }] }
  # A host that loses workers again and again.
  - interval: 1m
    input_series:
      - { series: 'finetune_hosts_quarantined_total{job="finetune", instance="c:9095"}', values: '0x9 1x50' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 11m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneHostQuarantined", alertstate="firing", severity="warning", job="finetune", instance="c:9095"}', value: 1 }] }
  # Ranks whose states differ.
  - interval: 1m
    input_series:
      - { series: 'finetune_state_mismatches_total{job="finetune", instance="c:9095"}', values: '0x9 1x50' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 11m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneStatesDiffer", alertstate="firing", severity="warning", job="finetune", instance="c:9095"}', value: 1 }] }
  # A run that stops because its loss is not finite, and its coordinator exits.
  - interval: 1m
    input_series:
      - { series: 'finetune_stop_reason_info{job="finetune", instance="c:9095", reason="non_finite_loss"}', values: '0x9 1 stale' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 20m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneLossNotFinite", alertstate="firing", severity="critical", job="finetune", instance="c:9095"}', value: 1 }] }
  # A loss of NaN after the first step; an infinite loss.
  - interval: 1m
    input_series:
      - { series: 'finetune_loss{job="finetune", instance="c:9095", split="train"}', values: '2x9 NaN NaN NaN NaN' }
      - { series: 'finetune_steps_total{job="finetune", instance="c:9095"}', values: '1+1x20' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 11m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneLossNotFinite", alertstate="firing", severity="critical", job="finetune", instance="c:9095"}', value: 1 }] }
  - interval: 1m
    input_series:
      - { series: 'finetune_loss{job="finetune", instance="c:9095", split="train"}', values: '2x9 +Inf +Inf +Inf +Inf' }
      - { series: 'finetune_steps_total{job="finetune", instance="c:9095"}', values: '1+1x20' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 11m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneLossNotFinite", alertstate="firing", severity="critical", job="finetune", instance="c:9095"}', value: 1 }] }
  # From minute 20 on, 40 % of the step time is data wait.
  - interval: 1m
    input_series:
      - { series: 'up{job="finetune", instance="c:9095"}', values: '1x60' }
      - { series: 'finetune_run_state{job="finetune", instance="c:9095", state="training"}', values: '1x60' }
      - { series: 'finetune_step_duration_seconds_sum{job="finetune", instance="c:9095", rank="0"}', values: '0+60x60' }
      - { series: 'finetune_phase_duration_seconds_sum{job="finetune", instance="c:9095", rank="0", phase="data_wait"}', values: '0+12x20 252+24x39' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 30m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 45m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneDataWait", alertstate="firing", severity="warning", job="finetune", instance="c:9095", phase="data_wait"}', value: 1 }] }
  # Rank 1 becomes slow. The alert ends when no more steps are made.
  - interval: 1m
    input_series:
      - { series: 'up{job="finetune", instance="c:9095"}', values: '1x60' }
      - { series: 'finetune_run_state{job="finetune", instance="c:9095", state="training"}', values: '1x60' }
      - { series: 'finetune_straggler_ratio{job="finetune", instance="c:9095", rank="0"}', values: '1x60' }
      - { series: 'finetune_straggler_ratio{job="finetune", instance="c:9095", rank="1"}', values: '1x9 1.5x50' }
      - { series: 'finetune_steps_total{job="finetune", instance="c:9095"}', values: '0+60x30 1800x30' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 19m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 21m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneStraggler", alertstate="firing", severity="warning", job="finetune", instance="c:9095", rank="1"}', value: 1 }] }
      - { expr: 'ALERTS{alertname="FinetuneStraggler", alertstate="firing"}', eval_time: 45m, exp_samples: [] }
  # No checkpoint for more than two epochs of 100 steps.
  - interval: 1m
    input_series:
      - { series: 'up{job="finetune", instance="c:9095"}', values: '1x60' }
      - { series: 'finetune_run_state{job="finetune", instance="c:9095", state="training"}', values: '1x60' }
      - { series: 'finetune_epoch_steps_target{job="finetune", instance="c:9095"}', values: '100x60' }
      - { series: 'finetune_checkpoint_lag_steps{job="finetune", instance="c:9095"}', values: '0+10x60' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 20m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 27m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneCheckpointTooOld", alertstate="firing", severity="warning", job="finetune", instance="c:9095"}', value: 1 }] }
  # An outage of the bucket. One of three minutes is no reason for an alert.
  - interval: 1m
    input_series:
      - { series: 'finetune_bucket_lag_seconds{job="finetune", instance="c:9095"}', values: '0+60x3 0 0+60x20' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 10m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 13m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneBucketBehind", alertstate="firing", severity="warning", job="finetune", instance="c:9095"}', value: 1 }] }
  # A disk that does not keep up. A burst of records, and a queue that is drained now and then, are normal.
  - interval: 1m
    input_series:
      - { series: 'finetune_recorder_queue_length{job="finetune", instance="c:9095"}', values: '0 300 0x7 60x20' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 10m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 13m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneDiskTooSlow", alertstate="firing", severity="warning", job="finetune", instance="c:9095"}', value: 1 }] }
  # A driver that does not keep up.
  - interval: 1m
    input_series:
      - { series: 'finetune_driver_queue_length{job="finetune", instance="c:9095"}', values: '0 1000 0x7 150x20' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 10m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 13m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneDriverOverloaded", alertstate="firing", severity="warning", job="finetune", instance="c:9095"}', value: 1 }] }
  # A run that stops early.
  - interval: 1m
    input_series:
      - { series: 'finetune_stop_reason_info{job="finetune", instance="c:9095", reason="patience"}', values: '0x9 1 stale' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 20m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneEarlyStop", alertstate="firing", severity="info", job="finetune", instance="c:9095"}', value: 1 }] }
  # Two ranks with one GPU each; the GPU of the second reports an error.
  - interval: 1m
    input_series:
      - { series: 'finetune_worker_info{job="finetune", instance="c:9095", rank="0", host="a", device="cuda:0", gpu_uuid="GPU-1"}', values: '1x60' }
      - { series: 'finetune_worker_info{job="finetune", instance="c:9095", rank="1", host="b", device="cuda:0", gpu_uuid="GPU-2"}', values: '1x60' }
      - { series: 'DCGM_FI_DEV_XID_ERRORS{job="dcgm", instance="a:9400", gpu="0", UUID="GPU-1"}', values: '0x60' }
      - { series: 'DCGM_FI_DEV_XID_ERRORS{job="dcgm", instance="b:9400", gpu="0", UUID="GPU-2"}', values: '0x9 79x50' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 12m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneGpuXid", alertstate="firing", severity="critical", job="finetune", instance="c:9095", rank="1", host="b", device="cuda:0", gpu_uuid="GPU-2"}', value: 1 }] }

  # The same with the name that DCGM's exporter has used since 4.9.0.
  - interval: 1m
    input_series:
      - { series: 'finetune_worker_info{job="finetune", instance="c:9095", rank="0", host="a", device="cuda:0", gpu_uuid="GPU-1"}', values: '1x60' }
      - { series: 'finetune_worker_info{job="finetune", instance="c:9095", rank="1", host="b", device="cuda:0", gpu_uuid="GPU-2"}', values: '1x60' }
      - { series: 'DCGM_FI_DEV_XID_ERROR{job="dcgm", instance="a:9400", gpu="0", UUID="GPU-1"}', values: '0x60' }
      - { series: 'DCGM_FI_DEV_XID_ERROR{job="dcgm", instance="b:9400", gpu="0", UUID="GPU-2"}', values: '0x9 79x50' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 12m, exp_samples: [{ labels: 'ALERTS{alertname="FinetuneGpuXid", alertstate="firing", severity="critical", job="finetune", instance="c:9095", rank="1", host="b", device="cuda:0", gpu_uuid="GPU-2"}', value: 1 }] }
