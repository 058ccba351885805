"""Compares the training throughput of an exported timm model with tuned PyTorch DDP, on two CPU ranks in float32.

The peer uses channels_last, fused Adam and a static graph, and has its batch in memory. The programs take turns, and
the first step of each is a warm-up. Ours trains one epoch, so that neither writes a checkpoint meanwhile.
Under torchrun, this script is the peer.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import timm
import torch
from finetune_rs import exporter
from tools import get
from tools.coordinator import Run, arguments, value
from torch import distributed

RANKS, BATCH, CLASSES, SIZE = 2, 40, 10, 224
STEPS = 6


def peer(name: str) -> None:
    distributed.init_process_group("gloo")
    model = timm.create_model(name, num_classes=CLASSES).to(memory_format=torch.channels_last)
    parallel = torch.nn.parallel.DistributedDataParallel(
        model, gradient_as_bucket_view=True, broadcast_buffers=False, static_graph=True
    )
    optimizer = torch.optim.Adam(model.parameters(), 1e-5, fused=True)
    images, labels = torch.randn(BATCH // RANKS, SIZE, SIZE, 3).permute(0, 3, 1, 2), torch.arange(BATCH // RANKS) % CLASSES
    ends = []
    for _ in range(1 + STEPS):
        torch.autograd.backward(torch.nn.functional.cross_entropy(parallel(images), labels))
        optimizer.step()
        optimizer.zero_grad()
        ends.append(time.perf_counter())
    if distributed.get_rank() == 0:
        print(STEPS * BATCH / (ends[-1] - ends[0]))
    distributed.destroy_process_group()


def theirs(name: str) -> float:
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--master-addr=127.0.0.1", f"--nproc-per-node={RANKS}"]
    environment = {**os.environ, "OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "lo"}
    return float(subprocess.check_output([*torchrun, __file__, name], env=environment))


def ours(file: Path, run: Path, programs: Path) -> float:
    flags = (
        f"--workers={RANKS} --threads-per-worker=1 --device=cpu --precision=fp32 --recipe=notebook --lr=1e-5 --data=demo "
        f"--limit-per-class={(1 + STEPS) * BATCH // CLASSES + 1} --validation-fraction=0.035 --batch-size={BATCH} --epochs=1"
    )
    ends: dict[float, float] = {}
    with Run(programs, run, f"--model={file}", *flags.split()) as started:
        while 1 + STEPS not in ends:
            metrics = get(f"http://{started.address}/metrics")
            ends[value(metrics, "finetune_steps_total")] = value(metrics, "finetune_last_step_timestamp_seconds")
            time.sleep(0.2)
    first = min(step for step in ends if step > 0)
    return (1 + STEPS - first) * BATCH / (ends[1 + STEPS] - ends[first])


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("models", nargs="*", default=["resnet18", "vit_tiny_patch16_224"])
    given = parser.parse_args()
    for name in given.models:
        with tempfile.TemporaryDirectory() as folder:
            file = Path(folder, "model.safetensors")
            exporter.save(timm.create_model(name), file, image_size=SIZE)
            turns = [(theirs(name), ours(file, Path(folder, str(turn)), given.programs)) for turn in range(given.rounds)]
        rates, ratios = " | ".join(f"{median(of):.1f}" for of in zip(*turns)), [own / other for other, own in turns]
        print(f"| {name} | {rates} | {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) |", flush=True)


if __name__ == "__main__":
    if "LOCAL_RANK" in os.environ:
        peer(sys.argv[1])
    else:
        main()
