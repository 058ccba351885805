"""Checksums of what a run wrote, and how two sets of them differ."""

import csv
import hashlib
import json
import re
from collections.abc import Iterator
from pathlib import Path

from tools import Failed
from tools.coordinator import lines

# For each artifact, the checksums of its parts.
Digests = dict[str, dict[str, str]]

# Field numbers of ONNX's ModelProto, and of its GraphProto.
ONNX_GRAPH, ONNX_METADATA = 7, 14
# The field with the name of a node, and of a tensor of weights.
ONNX_NAMES = {1: 3, 5: 8}
# The release computes the size of a letterboxed image in float64, which some runtimes lack, and the current programs in
# integers. These parts of the graph are therefore left out. `make export-test` compares their result with Pillow's.
FITTED_SIZE = re.compile(rb"fitted(\..+)?|(sides|sides\.relative|longer|size)\.exact|share|pixel")
EPOCH_METRICS = ("train_loss", "validation_loss", "validation_accuracy", "learning_rates")
ADDITIONS = ("metadata ", "column ")
# A TensorBoard scalar: the tag, then the protobuf key of `simple_value` and a float32.
STEP_LOSS = re.compile(rb"step/train_loss\x15(.{4})", re.DOTALL)


def sha256(data: bytes | memoryview) -> str:
    return hashlib.sha256(data).hexdigest()


def of_file(path: Path) -> str:
    return sha256(path.read_bytes())


def varint(data: bytes, at: int) -> tuple[int, int]:
    """Returns the protobuf integer at `at`, and the position after it."""
    end = next(end for end in range(at, len(data)) if data[end] < 0x80) + 1
    return sum((byte & 0x7F) << 7 * place for place, byte in enumerate(data[at:end])), end


def fields(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yields the number and content of each field of a protobuf message whose fields are integers or have a length."""
    at = 0
    while at < len(data):
        key, at = varint(data, at)
        length, at = varint(data, at)
        if key & 7 == 2:
            yield key >> 3, data[at:at + length]
            at += length


def is_compared(number: int, part: bytes) -> bool:
    """Says whether a field of an ONNX graph is a node or a tensor of weights that must stay the same."""
    return number in ONNX_NAMES and not FITTED_SIZE.fullmatch(dict(fields(part))[ONNX_NAMES[number]])


def of_onnx(path: Path) -> dict[str, str]:
    """Covers the nodes and weights of the graph, and each entry of the metadata, but no descriptions."""
    parts = {}
    for number, value in fields(path.read_bytes()):
        if number == ONNX_GRAPH:
            parts["graph"] = sha256(b"".join(part for of, part in fields(value) if is_compared(of, part)))
        elif number == ONNX_METADATA:
            parts[f"metadata {next(fields(value))[1].decode()}"] = sha256(value)
    return parts


def contents(file: memoryview) -> tuple[dict[str, str], dict[str, memoryview]]:
    """Returns the checksums of a safetensors file's metadata, and the bytes of its tensors."""
    start = 8 + int.from_bytes(file[:8], "little")
    header = json.loads(bytes(file[8:start]))
    metadata = {f"metadata {key}": sha256(value.encode()) for key, value in header.pop("__metadata__", {}).items()}
    return metadata, {name: file[start:][slice(*entry["data_offsets"])] for name, entry in header.items()}


def of_tensors(file: memoryview) -> dict[str, str]:
    metadata, tensors = contents(file)
    # Timing decides whether the final checkpoint is labelled as the end of the last epoch or as the start of the next
    # one. The optimizer's step counts and the losses are compared instead of its counters.
    return metadata | {name: sha256(bytes(len(data)) if name == "counters" else data) for name, data in tensors.items()}


def of_safetensors(path: Path) -> dict[str, str]:
    return of_tensors(memoryview(path.read_bytes()))


def of_ensemble(path: Path) -> Digests:
    """Each tensor of an ensemble is the weight file of a member, with metadata of its own."""
    metadata, members = contents(memoryview(path.read_bytes()))
    return {path.name: metadata} | {f"member {name}": of_tensors(file) for name, file in members.items()}


def of_table(path: Path) -> dict[str, str]:
    with path.open(newline="") as file:
        columns = zip(*csv.reader(file), strict=True)
        return {f"column {name}": sha256(repr(cells).encode()) for name, *cells in columns}


def of_final_checkpoint(run: Path) -> dict[str, str]:
    """Earlier checkpoints are not compared, because which of them are written depends on timing."""
    name = (run / "checkpoints/latest").read_text().strip()
    return of_safetensors(run / "checkpoints" / name / "state.safetensors")


def of_metrics(run: Path) -> dict[str, str]:
    return {
        f"{key} of epoch {epoch['epoch']}": json.dumps(epoch[key], sort_keys=True)
        for epoch in lines(run / "metrics.jsonl")
        for key in EPOCH_METRICS
    }


def of_step_losses(run: Path) -> dict[str, str]:
    folder = run / "tensorboard/steps"
    losses = [loss for file in sorted(folder.iterdir()) for loss in STEP_LOSS.findall(file.read_bytes())]
    if not losses:
        raise Failed(f"{folder} has no step/train_loss")
    return {f"step {step}": loss.hex() for step, loss in enumerate(losses)}


def of_study(run: Path) -> dict[str, str]:
    """Covers the winner, its test loss, each candidate's loss, and how often each has finished."""
    study = json.loads((run / "study.json").read_text())
    test = json.loads((run / "test.json").read_text())
    finished = [entry["number"] for entry in lines(run / "events.jsonl") if entry.get("state") == "finished"]
    return {
        "losses": repr([candidate["result"].get("loss") for candidate in study["candidates"]]),
        "finished candidates": repr(sorted(finished)),
        "winner": repr(study["winner"]),
        "test loss": repr(test["test_loss"]),
    }


def of_round(run: Path) -> dict[str, str]:
    """Covers what the decisions have made of the data, and the comparison with the reviewed run."""
    kept = {
        "corrections.json": ("decisions", "new_outputs", "validation", "test"),
        "split.json": ("classes", "train", "validation", "test"),
        "comparison.json": ("set", "images", "metric", "before", "after", "interval"),
    }
    stored = {name: json.loads((run / name).read_text()) for name in kept}
    return {f"{key} in {name}": repr(stored[name][key]) for name, keys in kept.items() for key in keys}


def differences(old: Digests, new: Digests) -> list[str]:
    """Names each artifact that differs, with the first part that does. New metadata and columns are no difference."""
    found = []
    for artifact in {**old, **new}:
        before, after = old.get(artifact, {}), new.get(artifact, {})
        compared = [*before, *(part for part in after if part not in before and not part.startswith(ADDITIONS))]
        if parts := [part for part in compared if before.get(part) != after.get(part)]:
            more = f" and {len(parts) - 1} more" if len(parts) > 1 else ""
            found.append(f"{artifact} ({parts[0]}{more})")
    return found
