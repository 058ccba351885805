# `critical`: the run makes no progress and will not recover without help; `warning`: the run makes
# progress, but slowly or at risk; `info`: no action needed. No alert fires while workers join, during a
# run without faults, or after it has finished.
# A coordinator exits soon after its run, so that alerts about the end look 15 minutes back.

groups:
  - name: finetune
    rules:
      - alert: FinetuneCoordinatorDown
        # The last state that was scraped is not a final one, and the last scrape failed.
        expr: >
          sum by (job, instance) (last_over_time(finetune_run_state{state!~"finished|failed"}[30m])) == 1
          unless on (job, instance) up == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The coordinator {{ $labels.instance }} cannot be scraped
          description: The last scrape was during a run. Workers keep their state for --hold-timeout (60 s) and then exit.
          runbook: >
            Read the end of its log and its exit code. If the process runs, check the network between
            it and Prometheus. If not, start it with --resume RUN_DIR and the same --listen address:
            workers that still have their state reconnect, otherwise the run continues from the last
            checkpoint.

      - alert: FinetuneRunFailed
        expr: max by (job, instance) (max_over_time(finetune_run_state{state="failed"}[15m])) == 1
        labels:
          severity: critical
        annotations:
          summary: The run on {{ $labels.instance }} failed
          description: The run ended with an error. The last line of events.jsonl in the run directory has the reason.
          runbook: >
            Read that line and the exit code of the coordinator (--help explains the codes). Remove
            the cause and start the coordinator with --resume RUN_DIR; completed epochs are kept.

      - alert: FinetuneNoProgress
        # The state is `training` during the whole window.
        expr: >
          increase(finetune_steps_total[5m]) == 0
          and on (job, instance) min_over_time(finetune_run_state{state="training"}[5m]) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No training step on {{ $labels.instance }} for 5 minutes
          description: The state is training, and no rank has completed a step. The coordinator replaces a stalled rank after --stall-timeout (60 s), which did not help, or --stall-timeout is longer than this window.
          runbook: >
            GET /status lists ranks and steps; the dashboard Fleet shows the age of heartbeats. The
            `stalled` entries in events.jsonl have the phase of each rank. If all ranks are in the
            all-reduce, check the network between them. If one rank is in another phase than the
            others, kill its process: it is replaced.

      - alert: FinetuneWorkersMissing
        expr: finetune_workers{state="lost"} > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} lost workers of {{ $labels.instance }} have no replacement"
          description: The run continues with fewer workers, or waits until there are --min-workers.
          runbook: >
            The `lost` entries in events.jsonl have the worker and the cause; logs/ in the run
            directory has the logs of local workers. Start new workers on healthy machines: they join
            the run by themselves.

      - alert: FinetuneWorkerLost
        expr: increase(finetune_workers_lost_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: A worker of {{ $labels.instance }} was lost in the last 10 minutes
          description: The run recovers by itself. Each recovery takes time.
          runbook: >
            The `lost` entries in events.jsonl have the worker and the cause. SIGKILL usually means out
            of memory: check dmesg and the memory limit of the container. If the same host loses
            workers repeatedly, remove it from the run.

      - alert: FinetuneHostQuarantined
        expr: increase(finetune_hosts_quarantined_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} shut a host out in the last hour"
          description: >
            A host lost so many workers that the coordinator refuses new ones from it for a while
            (--quarantine). The run goes on without it.
          runbook: >
            The `quarantined` entries in events.jsonl name the host, and the `lost` entries before say
            why its workers were lost. Check its memory (dmesg), its GPU (nvidia-smi) and its network.

      - alert: FinetuneStatesDiffer
        expr: increase(finetune_state_mismatches_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: Ranks of {{ $labels.instance }} had different weights in the last hour
          description: >
            Ranks have equal weights as long as memory, GPUs and network work. The run replaced the
            ranks that differed, and continues from equal weights.
          runbook: >
            The `states_differ` entries in events.jsonl name the ranks and their hosts. Check those for
            memory errors: dmesg and edac-util, nvidia-smi -q -d ECC. Remove a host that comes back.

      - alert: FinetuneLossNotFinite
        # The loss is also NaN before the first step, which is not an error. A scrape is not atomic, so it can
        # read that NaN and then count the first step.
        expr: >
          max by (job, instance) (max_over_time(finetune_stop_reason_info{reason="non_finite_loss"}[15m])) == 1
          or
          max by (job, instance) (
            (finetune_loss{split="train"} != finetune_loss{split="train"} or abs(finetune_loss{split="train"}) == Inf)
            and on (job, instance) finetune_steps_total > 1
          )
        labels:
          severity: critical
        annotations:
          summary: The training loss on {{ $labels.instance }} is infinite or NaN
          description: The run stops by itself with exit code 10. The weights of the best epoch are kept.
          runbook: >
            Lower the learning rates (--layer-lr), add --warmup-epochs, or try --precision fp32. If it
            happens in the first steps, check the pretrained weights.

      - alert: FinetuneDataWait
        expr: >
          instance:finetune_phase:ratio_rate5m{phase="data_wait"} > 0.30
          and on (job, instance) instance:finetune_training:bool == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the training time on {{ $labels.instance }} is data wait"
          description: Ranks wait for their next batch, and their processors or GPUs are idle meanwhile.
          runbook: >
            Give the workers more CPU threads (--threads-per-worker), and enough memory for the decoded
            images: the cache has WIDTH x HEIGHT x 3 bytes for each image.

      - alert: FinetuneStraggler
        expr: >
          finetune_straggler_ratio > 1.2
          and on (job, instance) instance:finetune_training:bool == 1
          and on (job, instance) rate(finetune_steps_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Rank {{ $labels.rank }} of {{ $labels.instance }} takes {{ $value | humanize }} times as long as the others
          description: All ranks wait for it in each step.
          runbook: >
            finetune_worker_info has its host and GPU. Check that host for other jobs, a throttled GPU
            (DCGM: clocks, temperature) and a smaller number of cores. To replace the worker, kill it
            and start one on another host. If it is the hosts that are unequal, --balance auto with
            --batch-norm sync or frozen gives their ranks smaller parts of each batch.

      - alert: FinetuneCheckpointTooOld
        # By default there is a checkpoint after each epoch.
        expr: >
          finetune_checkpoint_lag_steps > 2 * (finetune_epoch_steps_target > 0)
          and on (job, instance) instance:finetune_training:bool == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The last checkpoint of {{ $labels.instance }} is {{ $value }} steps old"
          description: If all processes were lost now, more than two epochs would have to be repeated.
          runbook: >
            Check the log of the coordinator for write errors, and the free space of the disk with the
            run directory. Checkpoints are uploaded after the best weights: check the network
            between the workers and the coordinator. A --checkpoint-every of more than two epochs also
            causes this alert.

      - alert: FinetuneBucketBehind
        # The age of the checkpoint in the bucket also grows during a long epoch, in which nothing waits.
        expr: finetune_bucket_lag_seconds > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Changes of {{ $labels.instance }} have waited {{ $value | humanizeDuration }} for their upload"
          description: The last checkpoint in the bucket is at least that old. Training continues; if the coordinator's machine were lost now, the run would resume from that checkpoint.
          runbook: >
            The log of the coordinator has a warning with the cause. Check the store, the network to it,
            and whether the credentials have expired.

      - alert: FinetuneDiskTooSlow
        # Otherwise a few records wait for less than a second.
        expr: min_over_time(finetune_recorder_queue_length[2m]) > 50
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} records of {{ $labels.instance }} wait to be written"
          description: The disk with the run directory is slower than the run. Training waits after three epochs without a checkpoint; a crash would lose the records that wait. The run ends with exit code 6 when 16384 records wait.
          runbook: >
            Check the disk under the run directory: its latency, other programs that use it, and the
            kernel's log. A network file system may be unreachable.

      - alert: FinetuneDriverOverloaded
        # The queue is empty nearly always.
        expr: min_over_time(finetune_driver_queue_length[2m]) > 100
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} messages to the coordinator {{ $labels.instance }} wait"
          description: The coordinator processes messages more slowly than the workers send them. It reads them more slowly then, and steps are granted late.
          runbook: >
            Check the rate of finetune_driver_busy_seconds_total. At 1 s/s the driver needs a faster
            core, or one that other programs do not use. If a single client floods the coordinator
            with messages, which its network traffic shows, end that client.

      - alert: FinetuneEarlyStop
        expr: max by (job, instance) (max_over_time(finetune_stop_reason_info{reason="patience"}[15m])) == 1
        labels:
          severity: info
        annotations:
          summary: The run on {{ $labels.instance }} stopped early
          description: The validation loss did not improve for --patience epochs. The best weights are in best.safetensors.
          runbook: No action needed. metrics.jsonl in the run directory has all epochs, curves.png shows them.

      - alert: FinetuneGpuXid
        # DCGM's gauge keeps the last error: one that was there 15 minutes ago is not new. On Kubernetes,
        # the series has further labels while a pod holds the GPU, so only the UUID identifies it.
        expr: >
          finetune_worker_info{gpu_uuid!=""}
          * on (gpu_uuid) group_left ()
          max by (gpu_uuid) (label_replace(
            max by (UUID) (DCGM_FI_DEV_XID_ERROR or DCGM_FI_DEV_XID_ERRORS) > 0
            unless max by (UUID) (DCGM_FI_DEV_XID_ERROR or DCGM_FI_DEV_XID_ERRORS)
              == max by (UUID) (DCGM_FI_DEV_XID_ERROR offset 15m or DCGM_FI_DEV_XID_ERRORS offset 15m),
            "gpu_uuid", "$1", "UUID", "(.+)"
          ))
        labels:
          severity: critical
        annotations:
          summary: XID {{ $value }} on the GPU of rank {{ $labels.rank }} ({{ $labels.host }})
          description: The NVIDIA driver reported an error of the GPU {{ $labels.gpu_uuid }}.
          runbook: >
            See NVIDIA's list of XID codes. 13 and 31 are errors of the program. 48, 63, 64, 74, 79, 94
            and 95 are errors of the hardware: kill the worker, remove the machine from the run and
            start a worker on another one.
