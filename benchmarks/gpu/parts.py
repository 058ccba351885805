"""The parts of the kit."""

import gzip
import json
import math
import os
import shutil
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import timeline
from session import HERE, Process, Session
from tools import Failed, say

FUSED, NOT_FUSED = "using the fused GPU kernels", "fused GPU kernels are not used"
# The limits of a run, of one that compiles, and of a row of gpu-check, in seconds.
RUN_LIMIT, COMPILE_LIMIT, ROW_LIMIT = 60, 180, 150

# The rows of gpu-check that share the GPU, the longest first, and those that measure its speed or fill its memory.
SHARED_ROWS = [11, 7, 6, 24, 22, 2, 20, 4, 9, 23, 1, 0, 15, 16, 17, 18, 19]
LONE_ROWS = [3, 5, 8]

# Our flags, and the peer's batch size and epochs.
JOBS = {"default": ([], 32, 4), "notebook": (["--recipe=notebook", "--epochs=8", "--patience=8"], 128, 8)}
PEERS = ["tuned", "tuned-search", "compiled", "compiled-search", "usual"]
# After the first round, only the peers within this factor of the fastest one run again.
CONTENDER = 1.1

STEPS = [("resnet18", 32), ("resnet18", 256), ("resnet50", 32), ("resnet50", 256)]
# The default recipe's step, from random weights.
STEP_FLAGS = [
    "--workers=1", "--device=cuda", "--pretrained=none", "--epochs=5", "--patience=5", "--optimizer=adamw",
    "--weight-decay=0.05", "--filter-bias-and-norm=true", "--label-smoothing=0.1", "--batch-norm=ghost", "--lr=5e-4",
    "--layer-decay=0.8", "--lr-schedule=cosine", "--lr-interval=step", "--warmup-epochs=1",
]


def start_ours(session: Session, name: str, flags: Sequence[str], **variables: str) -> Process:
    command = [session.args.programs / "coordinator", "train", session.data, "--run-dir=run", *flags]
    dry = ["--image-size=64", "--epochs=2"] if session.args.dry else []
    return session.start(name, [*command, *dry, *session.args.flags], session.of_runs | variables)


def job_flags(session: Session, recipe: str) -> list[str]:
    return ["--workers=2", f"--pretrained={session.args.weights}", *JOBS[recipe][0]]


def finish_ours(session: Session, process: Process) -> dict[str, Any]:
    """Waits for a run, keeps its logs, and returns its record."""
    run, kept = process.folder / "run", process.log.parent
    try:
        seconds = process.wait(session.limit(RUN_LIMIT))
    finally:
        for pattern in ["events.jsonl", "metrics.jsonl", "config.toml", "logs/*", "epochs/*"]:
            for file in run.glob(pattern):
                shutil.copy2(file, kept)
        # Otherwise the kernel would write the checkpoints to disk during the next case.
        shutil.rmtree(run, ignore_errors=True)
    said = "".join(file.read_text(errors="replace") for file in kept.glob("*.log"))
    epochs = timeline.records(kept / "metrics.jsonl")
    keys = ["validation_loss", "validation_accuracy", "images_per_second", "seconds", "world_size"]
    record = {
        "seconds": seconds,
        "epochs": [{key: epoch[key] for key in keys} for epoch in epochs],
        "fused": FUSED in said and NOT_FUSED not in said,
        "logs": kept.name,
    }
    if not record["fused"] and not session.args.dry:
        why = [line for line in said.splitlines() if NOT_FUSED in line or "computing on the CPU" in line]
        record["error"] = f"ran for {seconds:.2f} s without the fused kernels" + "".join(f"\n  {x}" for x in why[:1])
    return record


def start_peer(session: Session, name: str, level: str, batch: int, command: Sequence[object]) -> Process:
    sizes = ["--device=cpu", "--image-size=64", "--batch-size=8"] if session.args.dry else [f"--batch-size={batch}"]
    peer = [sys.executable, HERE / "peer.py", f"--level={level}"]
    return session.start(name, [*peer, *sizes, *command], session.of_peers)


def start_peer_job(session: Session, name: str, recipe: str, side: str, is_warm_up: bool = False) -> Process:
    level, _, search = side.partition("-")
    _, batch, epochs = JOBS[recipe]
    epochs = 1 if is_warm_up else 2 if session.args.dry else epochs
    files = [f"--data={session.data}", f"--weights={session.args.weights}"]
    job = ["job", f"--recipe={recipe}", f"--epochs={epochs}", *files, *(["--search"] if search else [])]
    return start_peer(session, name, level, batch, job)


def finish_peer(session: Session, process: Process, limit: float = RUN_LIMIT) -> dict[str, Any]:
    seconds = process.wait(session.limit(limit))
    shutil.rmtree(process.folder, ignore_errors=True)
    *_, line = (line for line in process.output().splitlines() if line.startswith('{"'))
    return {"seconds": seconds, **json.loads(line), "logs": process.log.parent.name}


def warm_up(session: Session) -> None:
    """Fills the page cache and the compilers' caches for the jobs and the trace, with short runs side by side."""
    if session.is_warm:
        return
    session.is_warm, asked = True, session.args.parts
    cases = [(recipe, side) for recipe in JOBS for side in [session.ours, *PEERS] if "jobs" in asked]
    cases = [(recipe, side) for recipe, side in cases if session.wants(f"jobs/{recipe}/{side}")]
    compiled = sorted({(recipe, "compiled") for recipe, side in cases if side.startswith("compiled")})
    processes = [
        start_peer_job(session, f"warm-up/{recipe}/{side}", recipe, side, is_warm_up=True)
        for recipe, side in compiled or [case for case in cases if case[1] in PEERS][:1]
    ]
    if any(side == session.ours for _, side in cases) or "trace" in asked and session.wants(f"trace/{session.ours}"):
        processes.append(start_ours(session, "warm-up/ours", [*job_flags(session, "default"), "--epochs=1"]))
    for process in processes:
        try:
            process.wait(session.limit(COMPILE_LIMIT))
        except Failed as failure:
            session.add("warm-up", {"error": f"{process.log.parent.name}: {failure}"})
        shutil.rmtree(process.folder, ignore_errors=True)
    if processes:
        say("the caches are warm")


def jobs(session: Session) -> None:
    warm_up(session)
    sides = {job: [side for side in [session.ours, *PEERS] if session.wants(f"jobs/{job}/{side}")] for job in JOBS}
    for number in range(session.args.rounds):
        for recipe in JOBS:
            seconds = {}
            for side in sides[recipe]:
                with session.case(name := f"jobs/{recipe}/{side}"):
                    if side == session.ours:
                        record = finish_ours(session, start_ours(session, name, job_flags(session, recipe)))
                    else:
                        record = finish_peer(session, start_peer_job(session, name, recipe, side))
                    session.add(name, record)
                    seconds[side] = record["seconds"]
            fastest = min(seconds.get(side, math.inf) for side in PEERS) if number == 0 else math.inf
            sides[recipe] = [side for side in seconds if side == session.ours or seconds[side] <= CONTENDER * fastest]


def steps(session: Session) -> None:
    cases = {f"steps/{model}-{batch}": (model, batch) for model, batch in STEPS}
    for case, (model, batch) in cases.items():
        if session.wants(name := f"{case}/{session.ours}"):
            with session.case(name):
                flags = [*STEP_FLAGS, f"--model={model}", f"--batch-size={batch}"]
                record = finish_ours(session, start_ours(session, name, flags))
                session.add(name, record | {"speeds": [epoch["images_per_second"] for epoch in record["epochs"][1:]]})

    peers = {
        name: start_peer(session, name, level, batch, ["steps", f"--model={model}"])
        for case, (model, batch) in cases.items()
        for level in ["compiled", "tuned"]
        if session.wants(name := f"{case}/{level}")
    }
    if not peers:
        return
    deadline = time.time() + session.limit(COMPILE_LIMIT)
    warm_up(session)
    for process in peers.values():
        while "ready\n" not in process.output() and not process.has_exited():
            if time.time() > deadline:
                process.kill()
            time.sleep(0.05)
    say("the peers are compiled")
    for name, process in peers.items():
        with session.case(name):
            with suppress(BrokenPipeError):
                assert process.child.stdin
                process.child.stdin.write(b"\n")
            session.add(name, finish_peer(session, process))


def trace(session: Session) -> None:
    if not session.wants(name := f"trace/{session.ours}"):
        return
    warm_up(session)
    prefix = session.work / "trace"
    variables = {
        "CUDA_INJECTION64_PATH": str(session.args.programs / "libgputrace.so"),
        "GPU_TRACE": str(prefix),
        "RUST_LOG": "info,worker=debug,cuda_kernels=debug",
    }
    process = start_ours(session, name, job_flags(session, "default"), **variables)
    record = finish_ours(session, process)
    files = list(session.work.glob("trace.*"))
    text = "".join(file.read_text(errors="replace") for file in files)
    for file in files:
        file.unlink()
    if session.args.dry:
        text = timeline.example(process.began, record["seconds"])
    spans = timeline.parse(text)
    (session.args.out / f"trace-{session.ours}.txt.gz").write_bytes(gzip.compress(timeline.compact(spans).encode(), 4))
    session.add(name, record | {"trace": timeline.summarise(spans, process.log.parent, process.began)})


def check(session: Session) -> None:
    def run(row: int) -> None:
        with session.case(name := f"check/{row}"):
            variables = {"ROW": str(row), "PART": "", "RESULTS": ".", "DRY": "1" if session.args.dry else ""}
            # The example `step` and the tests would otherwise start a spinning thread for each core.
            threads = {"OMP_NUM_THREADS": "2", "OMP_WAIT_POLICY": "passive"} if row in SHARED_ROWS else {}
            environment = session.of_checks | variables | threads
            process = session.start(name, [session.args.programs / "gpu-check"], environment)
            file = process.folder / f"row-{row}.json"
            try:
                process.wait(session.limit(ROW_LIMIT))
            except Failed:
                if not file.exists():
                    raise
            record = json.loads(file.read_text())
            is_expected = record["verdict"] == ("waits" if session.args.dry else "passed")
            session.add(name, record if is_expected else record | {"error": record["says"]})

    pool = ThreadPoolExecutor(max(len(os.sched_getaffinity(0)) // 3, 1))
    try:
        list(pool.map(run, [row for row in SHARED_ROWS if session.wants(f"check/{row}")]))
    finally:
        # After a signal, the session ends the rows that are running.
        pool.shutdown(wait=False, cancel_futures=True)
    for row in LONE_ROWS:
        if session.wants(f"check/{row}"):
            run(row)


ALL = {"check": check, "steps": steps, "jobs": jobs, "trace": trace}
