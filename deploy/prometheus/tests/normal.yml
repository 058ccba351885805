# No alert fires while workers join, during training, during a long validation, after the run has
# finished, and after its coordinator has exited.
# Minutes 0-19: waiting. 20-59: training, a step every 5 s. 60-79: a long validation. 80-99:
# training. 100: finished by the number of epochs. From 103 on there is no coordinator.

rule_files: [../rules/recording.yml, ../rules/alerts.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="finetune", instance="c:9095"}', values: '1x102 0x60' }
      - { series: 'finetune_run_state{job="finetune", instance="c:9095", state="waiting"}', values: '1x19 0x82 stale' }
      - { series: 'finetune_run_state{job="finetune", instance="c:9095", state="training"}', values: '0x19 1x39 0x19 1x19 0x2 stale' }
      - { series: 'finetune_run_state{job="finetune", instance="c:9095", state="validating"}', values: '0x59 1x19 0x22 stale' }
      - { series: 'finetune_run_state{job="finetune", instance="c:9095", state="finished"}', values: '0x99 1x2 stale' }
      - { series: 'finetune_run_state{job="finetune", instance="c:9095", state="failed"}', values: '0x102 stale' }
      - { series: 'finetune_steps_total{job="finetune", instance="c:9095"}', values: '0x19 12+12x39 480x19 492+12x19 720x2 stale' }
      - { series: 'finetune_epoch_steps_target{job="finetune", instance="c:9095"}', values: '0x19 240x82 stale' }
      - { series: 'finetune_checkpoint_lag_steps{job="finetune", instance="c:9095"}', values: '0x19 0+12x39 468x19 480x19 0x2 stale' }
      - { series: 'finetune_workers{job="finetune", instance="c:9095", state="expected"}', values: '2x102 stale' }
      - { series: 'finetune_workers{job="finetune", instance="c:9095", state="joined"}', values: '0x9 1x9 2x82 stale' }
      - { series: 'finetune_workers{job="finetune", instance="c:9095", state="lost"}', values: '0x102 stale' }
      - { series: 'finetune_workers_lost_total{job="finetune", instance="c:9095"}', values: '0x102 stale' }
      - { series: 'finetune_loss{job="finetune", instance="c:9095", split="train"}', values: 'NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN 2-0.01x82 stale' }
      - { series: 'finetune_stop_reason_info{job="finetune", instance="c:9095", reason="patience"}', values: '0x102 stale' }
      - { series: 'finetune_stop_reason_info{job="finetune", instance="c:9095", reason="max_epochs"}', values: '0x99 1x2 stale' }
      - { series: 'finetune_stop_reason_info{job="finetune", instance="c:9095", reason="non_finite_loss"}', values: '0x102 stale' }
      - { series: 'finetune_straggler_ratio{job="finetune", instance="c:9095", rank="0"}', values: '1x102 stale' }
      - { series: 'finetune_straggler_ratio{job="finetune", instance="c:9095", rank="1"}', values: '1x19 1.1x82 stale' }
      # A step of 5 s with 1 s of data wait, more at first.
      - { series: 'finetune_step_duration_seconds_sum{job="finetune", instance="c:9095", rank="0"}', values: '0x19 60+60x39 2400x19 2460+60x22 stale' }
      - { series: 'finetune_phase_duration_seconds_sum{job="finetune", instance="c:9095", rank="0", phase="data_wait"}', values: '0x19 30+30x4 180+12x34 588x19 600+12x22 stale' }
      # A GPU with an old error, whose worker joins at minute 18. From minute 17 on, the exporter names its pod.
      - { series: 'finetune_worker_info{job="finetune", instance="c:9095", rank="0", host="a", device="cuda:0", gpu_uuid="GPU-1"}', values: '_x17 1x85 stale' }
      - { series: 'DCGM_FI_DEV_XID_ERRORS{job="dcgm", instance="a:9400", gpu="0", UUID="GPU-1"}', values: '13x16 stale' }
      - { series: 'DCGM_FI_DEV_XID_ERRORS{job="dcgm", instance="a:9400", gpu="0", UUID="GPU-1", namespace="n", pod="worker-0", container="worker"}', values: '_x17 13x143' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 18m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 21m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 26m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 58m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 78m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 81m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 98m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 101m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 103m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 110m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 160m, exp_samples: [] }
