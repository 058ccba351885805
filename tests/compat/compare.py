"""`make compat`: trains with a baseline revision and with the current binaries on this machine, and compares
the final checkpoint, best.safetensors, the exported ONNX files, the losses and the predictions byte for byte.
"""

import json
import os
import platform
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from itertools import chain
from pathlib import Path

import digests
import in_bucket
import limited
import measurements
import moments
import rounds
from cases import AUTO, CANDIDATES, CASES, Case
from digests import Digests
from tools import ROOT, Failed, run, say, stop_once, until
from tools.coordinator import Run, arguments

# The last release, or the last change of libtorch's version if that is newer. Each version rounds differently.
REVISION = "e2ac17a3"
CLASSES = ("circle", "cross", "ring", "star")
IMAGES_PER_CLASS = 12
# The images of each class in the data `uneven`, and in the unlabelled `inbox`.
UNEVEN, UNLABELLED = (12, 12, 6, 4), 3
# One thread fixes the order of summation. The long timeouts keep a busy machine from replacing a worker.
COMMON = (
    "--device=cpu", "--threads-per-worker=1", "--image-size=42", "--metrics-linger=0",
    "--stall-timeout=300", "--collective-timeout=120", "--grace=300",
)
PRETRAINING = ("--data=demo", "--model=tiny", "--limit-per-class=16", "--epochs=3", "--precision=fp32")
ONE_STEP = ("--data=demo", "--pretrained=none", "--limit-per-class=2", "--epochs=1", "--precision=fp32")
EXPORTS = {"model.onnx": (), "model-raw.onnx": ("--raw",), "model-half.onnx": ("--half",)}
PREDICT = ("--device=cpu", "--workers=1")
INTERRUPTED = 130


def build_released(state: Path) -> Path:
    """Builds the baseline revision with this checkout's libtorch, once, and returns the folder of its binaries."""
    source = state / REVISION
    programs, stamp = source / "target/release", source / "built.stamp"
    if not stamp.exists():
        say(f"building {REVISION} in {source}")
        source.mkdir(parents=True, exist_ok=True)
        archive = source / "source.tar"
        try:
            run("git", "archive", f"--output={archive}", REVISION, cwd=ROOT)
        except Failed as error:
            raise Failed(f"{error}\nfetch the history with `git fetch --unshallow`, or set RELEASED=DIR") from error
        run("tar", "-xf", archive, cwd=source)
        archive.unlink()
        for shared in (".venv", ".libtorch"):
            (source / shared).unlink(missing_ok=True)
            (source / shared).symlink_to(ROOT / shared)
        # `make release-check` turns overflow checks and Clippy on, which the release was built without.
        settings = {
            "CARGO_TARGET_DIR": str(programs.parent),
            "CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS": "false",
            "RUSTC_WORKSPACE_WRAPPER": "",
        }
        run(
            "cargo", "build", "--release", "--locked", "-p", "coordinator", "-p", "worker",
            cwd=source, env=os.environ | settings, log=source / "build.log",
        )
        stamp.touch()
    return programs


def cache_key(released: Path) -> str:
    """Identifies what the cached results depend on besides a case: binaries, processor and shared settings."""
    binaries = [digests.of_file(released / name) for name in ("coordinator", "worker")]
    features = [line for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith(("flags", "Feat"))]
    settings = (CLASSES, IMAGES_PER_CLASS, COMMON, PRETRAINING, ONE_STEP, EXPORTS, PREDICT, digests.EPOCH_METRICS)
    generator = (UNEVEN, UNLABELLED, [digests.of_file(Path(str(each.__file__))) for each in (measurements, rounds)])
    return digests.sha256(repr((binaries, platform.machine(), features[:1], settings, generator)).encode())[:12]


def cleared(directory: Path) -> Path:
    """Removes what an earlier attempt left at this path, and creates its parent."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.parent.mkdir(parents=True, exist_ok=True)
    return directory


class Comparison:
    """The inputs that both sides share, and the cached results of the released binaries."""

    def __init__(self, released: Path, state: Path) -> None:
        self.released, self.runs = released, state / "runs"
        self.cache = state / "cache" / cache_key(released)
        self.weights = self.cache / "pretrained.safetensors"
        if not self.weights.exists():
            self.prepare_inputs()

    def prepare_inputs(self) -> None:
        """Pretrains on the demo set, and copies images that pretraining has not seen."""
        directory = cleared(self.cache) / "pretraining/run"
        with Run(self.released, cleared(directory), *COMMON, *PRETRAINING) as pretraining:
            pretraining.ends()
        for name, uneven in zip(CLASSES, UNEVEN, strict=True):
            images = sorted(directory.parent.glob(f"data/demo/*/{name}/*"))
            labelled, further = images[-IMAGES_PER_CLASS:], images[-IMAGES_PER_CLASS - UNLABELLED:-IMAGES_PER_CLASS]
            # With the pretrained classes' own names, only the newer programs would keep their rows of the head.
            for data, chosen in ("photos", labelled), ("uneven", labelled[:uneven]), ("inbox", further):
                folder = self.cache / data / f"new-{name}"
                folder.mkdir(parents=True)
                for image in chosen:
                    shutil.copy(image, folder)
        for extension in measurements.FORMATS:
            measurements.write(self.cache / extension, extension, [f"new-{name}" for name in CLASSES], IMAGES_PER_CLASS)
        (directory / "best.safetensors").rename(self.weights)
        shutil.rmtree(directory.parent)

    def weights_of(self, model: str) -> Path:
        """Returns initial weights for a model: those of pretraining for `tiny`, and otherwise those after one step."""
        if model == "tiny":
            return self.weights
        file = self.cache / "weights" / f"{CANDIDATES.get(model, model)}.safetensors"
        if not file.exists():
            directory = cleared(self.runs / "pretraining") / "run"
            with Run(self.released, cleared(directory), *COMMON, *ONE_STEP, f"--model={model}") as pretraining:
                pretraining.ends()
            (directory / "best.safetensors").rename(cleared(file))
            shutil.rmtree(directory.parent)
        return file

    def pretrained(self, case: Case, directory: Path) -> str:
        """Returns the value of --pretrained. `--model auto` finds its weights beside the run's `directory`."""
        if case.model != "auto":
            return str(self.weights_of(case.model)) if case.pretrained else "none"
        for weights in map(self.weights_of, CANDIDATES):
            link = directory.parent / "data/weights" / weights.name
            link.parent.mkdir(parents=True, exist_ok=True)
            link.unlink(missing_ok=True)
            link.symlink_to(weights)
        return "auto"

    def review(self, programs: Path, case: Case, directory: Path) -> rounds.Page:
        """Reviews the released run of a case. The page and the cached features go into the empty `directory`."""
        return rounds.review(programs, self.released_run(case), self.cache / "inbox", cleared(directory))

    def decisions(self, case: Case) -> Path:
        """Returns a file of decisions about the released review of the released run of a case."""
        file = self.cached(case, ".csv")
        if not file.exists():
            file.write_text(rounds.decide(self.review(self.released, case, self.runs / "review")))
        return file

    def flags(self, case: Case, directory: Path) -> list[str]:
        if case.reviewed:
            config, decisions = self.released_run(case.reviewed) / "config.toml", self.decisions(case.reviewed)
            return [f"--config={config}", f"--corrections={decisions}", *case.flags.split()]
        data = [f"--data={self.cache / case.data}"]
        if case.teacher:
            data = [f"--teacher={self.released_run(case.teacher)}", f"--unlabelled={self.cache / 'inbox'}"]
        return [
            *COMMON, *data, f"--pretrained={self.pretrained(case, directory)}",
            f"--model={case.model}", f"--workers={case.workers}", f"--precision={case.precision}",
            f"--no-tensorboard={str(not case.lr_finder).lower()}", *case.flags.split(),
        ]

    def cached(self, case: Case, suffix: str) -> Path:
        return self.cache / f"{case.name}-{digests.sha256(repr(case).encode())[:8]}{suffix}"

    def start(self, programs: Path, case: Case, directory: Path) -> Run:
        flags = self.flags(case, cleared(directory))
        if programs != self.released:
            flags += case.as_released.split()
        return Run(programs, directory, *flags, command="sweep" if case.is_sweep else "")

    def killed_run(self, case: Case, directory: Path) -> Path:
        with self.start(self.released, case, directory) as started:
            moments.kill_at(case.killed, started.process, lambda: [directory])
        return directory

    def released_run(self, case: Case) -> Path:
        """Returns a run of the released binaries. For a case that resumes it, it was killed, or else interrupted after
        its first epoch, or that of a sweep's second candidate."""
        cached = self.cached(case, "-released")
        if cached.exists():
            return cached
        directory = self.runs / "released" / case.name
        if case.killed:
            moments.reach(case.killed, lambda: self.killed_run(case, directory))
        else:
            with self.start(self.released, case, directory) as started:
                if case.resumed:
                    epoch = directory / ("candidates/2" if case.is_sweep else "") / "epochs/001.json"
                    until(str(epoch), 300, lambda: epoch.exists() or started.process.poll() is not None, pause=0.005)
                    started.process.send_signal(signal.SIGINT)
                started.ends(INTERRUPTED if case.resumed else 0)
        directory.rename(cached)
        return cached

    def complete(self, programs: Path, case: Case, directory: Path) -> None:
        """Leaves the finished run of a case in `directory`."""
        if case.resumed or case.stored:
            # Unlike shutil, cp also copies the sockets that a killed coordinator leaves.
            run("cp", "-a", self.released_run(case), cleared(directory))
        if case.resumed:
            paths = [f"--data={self.cache / case.data}", f"--pretrained={self.weights}"]
            with Run(programs, directory, *paths, resume=True) as training:
                training.ends()
        elif not case.stored:
            with self.start(programs, case, directory) as training:
                training.ends()

    def train(self, programs: Path, case: Case, directory: Path) -> Digests:
        self.complete(programs, case, directory)
        found = {"metrics.jsonl": digests.of_metrics(directory)}
        if case.lr_finder:
            return {**found, "losses": digests.of_step_losses(directory)}
        found["checkpoint"] = digests.of_final_checkpoint(directory)
        found["best.safetensors"] = digests.of_safetensors(directory / "best.safetensors")
        if case.is_sweep:
            found |= digests.of_ensemble(directory / "ensemble.safetensors")
        if case.is_auto_study:
            found["study"] = digests.of_study(directory)
        if case.reviewed:
            found["round"] = digests.of_round(directory)
        if case.reviewed and not case.resumed:
            found["review"] = rounds.queues(self.review(programs, case.reviewed, directory / "review"))
        for name, options in EXPORTS.items():
            run(programs / "coordinator", "export", directory, *options, "--output", directory / name)
            found[name] = digests.of_onnx(directory / name)
        if case.stored or case.resumed or case.is_auto_study:
            table = directory / "predicted.csv"
            run(programs / "coordinator", "predict", directory, self.cache / case.data, *PREDICT, "--output", table)
            found[table.name] = digests.of_table(table)
        return found

    def reference(self, case: Case) -> Digests:
        file, directory = self.cached(case, ".json"), self.runs / "old" / case.name
        if not file.exists():
            partial = file.with_suffix(".part")
            partial.write_text(json.dumps(self.train(self.released, case, directory)))
            partial.rename(file)
            shutil.rmtree(directory)
        found: Digests = json.loads(file.read_text())
        return found

    def check(self, programs: Path, case: Case) -> bool:
        """Prints the verdict on a case. A run that differs is kept for inspection."""
        directory = self.runs / "new" / case.name
        try:
            reference = self.reference(AUTO if case.killed else case)
            different = digests.differences(reference, self.train(programs, case, directory))
        except (Failed, OSError, subprocess.TimeoutExpired) as error:
            say(f"{case.name:<38} FAILED: {error}")
            return False
        if different:
            say(f"{case.name:<38} DIFFERS: {', '.join(different)}; see {directory}")
            return False
        say(f"{case.name:<38} identical")
        shutil.rmtree(directory)
        return True


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--released", type=Path, metavar="DIR", help=f"binaries of {REVISION} [default: build them]")
    parser.add_argument(
        "--state", type=Path, default=ROOT / "target/compat", metavar="DIR", help="the build, the cache and the runs"
    )
    parser.add_argument("--only", default="", metavar="TEXT", help="run the cases whose names contain this")
    given = parser.parse_args()
    cases = [case for case in CASES if given.only in case.name]
    bucket_cases = [name for name in in_bucket.NAMES if given.only in name]
    limited_cases = [name for name in limited.NAMES if given.only in name]
    if not cases and not bucket_cases and not limited_cases:
        names = [*(case.name for case in CASES), *in_bucket.NAMES, *limited.NAMES]
        parser.error(f"no case matches {given.only!r}; the cases are {', '.join(names)}")
    stop_once()
    state = given.state.resolve()
    try:
        comparison = Comparison(given.released.resolve() if given.released else build_released(state), state)
    except (Failed, OSError) as error:
        sys.exit(str(error))
    identical = sum(comparison.check(given.programs, case) for case in cases)
    others: list[Iterator[tuple[str, list[str]]]] = []
    if bucket_cases:
        auto = comparison.flags(AUTO, comparison.runs)
        others.append(in_bucket.differences(comparison.released, given.programs, bucket_cases, auto))
    if limited_cases:
        others.append(limited.differences(comparison.released, given.programs, limited_cases))
    for name, different in chain(*others):
        say(f"{name:<38} {'DIFFERS: ' + ', '.join(different) if different else 'identical'}")
        identical += not different
    total = len(cases) + len(bucket_cases) + len(limited_cases)
    say(f"{identical} of {total} cases are identical to {REVISION}")
    sys.exit(identical != total)


if __name__ == "__main__":
    main()
