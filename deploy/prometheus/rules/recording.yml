# Series that several panels and alerts use. Names are level:metric:operation. Without steps the
# ratios are 0/0, which is NaN: comparisons with NaN are false.

groups:
  - name: finetune-recording
    rules:
      # 1 while the run trains or validates.
      - record: instance:finetune_training:bool
        expr: sum by (job, instance) (finetune_run_state{state=~"training|validating"})

      # The share of each phase in the step time of a rank.
      - record: rank:finetune_phase:ratio_rate5m
        expr: >
          rate(finetune_phase_duration_seconds_sum{phase!="validation"}[5m])
          / on (job, instance, rank) group_left ()
          rate(finetune_step_duration_seconds_sum[5m])

      # The share of each phase in the step time of all ranks.
      - record: instance:finetune_phase:ratio_rate5m
        expr: >
          sum by (job, instance, phase) (rate(finetune_phase_duration_seconds_sum{phase!="validation"}[5m]))
          / on (job, instance) group_left ()
          sum by (job, instance) (rate(finetune_step_duration_seconds_sum[5m]))

      # The share of compute in the phases of a step, for a run with several ranks. It is an estimate
      # from the phases, not a comparison with a run on one worker.
      - record: instance:finetune_scaling_efficiency:ratio_rate5m
        expr: >
          sum by (job, instance) (instance:finetune_phase:ratio_rate5m{phase=~"forward_backward|optimizer"})
          / sum by (job, instance) (instance:finetune_phase:ratio_rate5m)
          and count by (job, instance) (rank:finetune_phase:ratio_rate5m{phase="optimizer"}) > 1

      # The last XID error on the GPU of each rank. DCGM's gauge keeps its value as long as the
      # exporter runs. Before version 4.9.0, its name was in the plural.
      - record: rank:dcgm_xid:last
        expr: >
          finetune_worker_info{gpu_uuid!=""}
          * on (gpu_uuid) group_left ()
          max by (gpu_uuid) (label_replace(DCGM_FI_DEV_XID_ERROR or DCGM_FI_DEV_XID_ERRORS, "gpu_uuid", "$1", "UUID", "(.+)"))
