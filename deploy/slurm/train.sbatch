#!/bin/bash
# Trains one run on all nodes of a Slurm job. Copy this file and adjust the resources below. Its arguments
# go to the coordinator:
#
#   sbatch train.sbatch --data /shared/photos --epochs 30
#
# `coordinator` and `worker` must be on the PATH, and all nodes must share the working directory.
#
#SBATCH --job-name=finetune
#SBATCH --nodes=2
# --gpus-per-task would hide the GPUs of a node from each other, which disables NVLink.
#SBATCH --gpus-per-node=4
#SBATCH --ntasks-per-node=1
#SBATCH --cpus-per-task=16
#SBATCH --time=04:00:00
# Two minutes before the time limit, this script gets SIGUSR1 and requeues the job.
#SBATCH --signal=B:USR1@120
#SBATCH --requeue
#SBATCH --open-mode=append
# If a node other than the first fails, the others continue.
#SBATCH --no-kill
set -u

# The job's output has the secret of the live page, and names of the data.
[[ -f /dev/stdout ]] && chmod go= /dev/stdout

# A requeued job keeps its id, and so finds its run again.
run_dir=${FINETUNE_RUN_DIR:-runs/slurm-$SLURM_JOB_ID}
previous=
for argument; do
    [[ $previous == --run-dir ]] && run_dir=$argument
    [[ $argument == --run-dir=* ]] && run_dir=${argument#*=}
    previous=$argument
done

# An exclusive job holds all GPUs of its nodes, but srun gets only those requested, as [TYPE:]N[,...].
IFS=, read -ra requests <<<"${SLURM_GPUS_PER_NODE:-${SLURM_GPUS_ON_NODE:-0}}"
gpus=0
for request in "${requests[@]}"; do gpus=$((gpus + ${request##*:})); done

nproc_per_node=${FINETUNE_NPROC_PER_NODE:-auto}
case $nproc_per_node in
auto | gpu) workers=$((SLURM_JOB_NUM_NODES * (gpus > 0 ? gpus : 1))) ;;
*) workers=$((SLURM_JOB_NUM_NODES * nproc_per_node)) ;;
esac

# mktemp creates a file that only its owner can read.
token=$(mktemp "$PWD/.join-token.XXXXXX") || exit
# When Slurm requeues or cancels the job, it sends SIGTERM to every process, which must not end `rm`.
trap 'trap "" TERM; rm -f "$token"' EXIT
head -c 32 /dev/urandom | base64 >"$token"

latest_checkpoint() { cat "$run_dir"/checkpoints/latest "$run_dir"/candidates/*/checkpoints/latest 2>/dev/null; }
resumed_from=$(latest_checkpoint)
progressed() { [[ $(latest_checkpoint) != "$resumed_from" ]]; }

subcommand=train
if [[ ${1:-} == sweep ]]; then
    subcommand=sweep
    shift
fi

# The coordinator takes a free port, and writes it into this file.
rm -f "$run_dir/address"
coordinator "$subcommand" --no-spawn --workers "$workers" --listen 0.0.0.0:0 --token-file "$token" \
    --start-timeout "${FINETUNE_START_TIMEOUT:-600}" --run-dir "$run_dir" --resume-if-exists "$@" &
coordinator=$!

# Slurm may send SIGTERM to the coordinator too. A second SIGTERM would cancel the checkpoint; SIGUSR1 does not.
running() { kill -0 "$coordinator" 2>/dev/null; }
stop() { kill -USR1 "$coordinator" 2>/dev/null; }
signal=
trap 'signal=${signal:-USR1}; stop' USR1
trap 'signal=TERM; stop' TERM

# Each node has its own job step, so that a failure affects no other. The run can lose a launcher once it trains,
# but at the start the coordinator would wait for its workers until --start-timeout.
launch() {
    trap : TERM
    srun --nodelist="$1" --nodes=1 --ntasks=1 --cpus-per-task="${SLURM_CPUS_PER_TASK:-1}" \
        --output="slurm-$SLURM_JOB_ID-$1.out" \
        worker --nproc-per-node "$nproc_per_node" --coordinator "$url" --token-file "$token" || progressed || stop
}

while running && [[ ! -s $run_dir/address ]]; do sleep 0.2; done
if running; then
    address=$(<"$run_dir/address")
    url=http://$(hostname):${address##*:}
    for node in $(scontrol show hostnames "$SLURM_JOB_NODELIST"); do launch "$node" & done
fi

# A signal interrupts `wait`; the last `wait` returns the exit code of the coordinator.
while running; do wait "$coordinator"; done
wait "$coordinator"
code=$?
wait

# A job that wrote no checkpoint within its time limit would be requeued forever.
if [[ $signal == USR1 && $code == 130 ]] && progressed; then
    scontrol requeue "$SLURM_JOB_ID"
fi
exit "$code"
