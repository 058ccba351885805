# The scaling efficiency is the share of compute in the steps of all ranks. Validation does not count,
# and a run with one rank has none.

rule_files: [../rules/recording.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      # Rank 1 waits for data, and rank 0 waits for it. Each spends 4 s a minute between the phases.
      - { series: 'finetune_step_duration_seconds_sum{job="finetune", instance="two", rank="0"}', values: '0+36x10' }
      - { series: 'finetune_phase_duration_seconds_sum{job="finetune", instance="two", rank="0", phase="data_wait"}', values: '0x10' }
      - { series: 'finetune_phase_duration_seconds_sum{job="finetune", instance="two", rank="0", phase="forward_backward"}', values: '0+18x10' }
      - { series: 'finetune_phase_duration_seconds_sum{job="finetune", instance="two", rank="0", phase="allreduce_wait"}', values: '0+10x10' }
      - { series: 'finetune_phase_duration_seconds_sum{job="finetune", instance="two", rank="0", phase="optimizer"}', values: '0+4x10' }
      - { series: 'finetune_phase_duration_seconds_sum{job="finetune", instance="two", rank="0", phase="validation"}', values: '0+20x10' }
      - { series: 'finetune_step_duration_seconds_sum{job="finetune", instance="two", rank="1"}', values: '0+36x10' }
      - { series: 'finetune_phase_duration_seconds_sum{job="finetune", instance="two", rank="1", phase="data_wait"}', values: '0+4x10' }
      - { series: 'finetune_phase_duration_seconds_sum{job="finetune", instance="two", rank="1", phase="forward_backward"}', values: '0+22x10' }
      - { series: 'finetune_phase_duration_seconds_sum{job="finetune", instance="two", rank="1", phase="allreduce_wait"}', values: '0+2x10' }
      - { series: 'finetune_phase_duration_seconds_sum{job="finetune", instance="two", rank="1", phase="optimizer"}', values: '0+4x10' }
      - { series: 'finetune_step_duration_seconds_sum{job="finetune", instance="one", rank="0"}', values: '0+60x10' }
      - { series: 'finetune_phase_duration_seconds_sum{job="finetune", instance="one", rank="0", phase="optimizer"}', values: '0+60x10' }
    promql_expr_test:
      - expr: round(100 * instance:finetune_scaling_efficiency:ratio_rate5m)
        eval_time: 10m
        exp_samples: [{ labels: '{job="finetune", instance="two"}', value: 75 }]
