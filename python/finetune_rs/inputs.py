"""Writes data sets and modules that are in memory to files, which the programs can read."""

import csv
import hashlib
import json
import os
import tempfile
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any

from .errors import DataError
from .images import as_file, is_single


def store(folder: Path, name: str, write: Callable[[Path], object]) -> Path:
    """Has `write` create a file or folder, and keeps it below `folder` under its checksum, so that runs share it."""
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder) as temporary:
        stage, digest = Path(temporary, "stage"), hashlib.sha256()
        stage.mkdir()
        write(stage / name)
        for path in sorted(filter(Path.is_file, stage.rglob("*"))):
            digest.update(os.fsencode(path.name))
            with path.open("rb") as file:
                while block := file.read(1 << 20):
                    digest.update(block)
        target = folder / digest.hexdigest()[:16]
        try:
            stage.rename(target)
        except OSError:
            if not (target / name).exists():
                raise
    return target / name


def with_data_files(settings: Mapping[str, Any], folder: Path, task: str) -> dict[str, Any]:
    """Returns the settings with paths in place of a `data` or `validation` that is in memory."""
    keys = [key for key in ("data", "validation") if settings.get(key) is not None]
    return {**settings, **{key: _data_file(settings[key], folder, task) for key in keys}}


def image_source(images: Any, folder: Path) -> str:
    """Returns one absolute path that stands for a data set, or for the images that `predict` takes."""
    if isinstance(images, str | os.PathLike | Mapping) or hasattr(images, "columns") or hasattr(images, "num_rows"):
        return os.path.abspath(_data_file(images, folder))
    rows = [[as_file(image, folder / str(at))] for at, image in enumerate([images] if is_single(images) else images)]
    with open(folder / "list.csv", "w", encoding="utf-8", errors="surrogateescape", newline="") as file:
        csv.writer(file, quoting=csv.QUOTE_ALL).writerows([["path"], *rows])
    return file.name


def _data_file(data: Any, folder: Path, task: str = "") -> str | os.PathLike[str]:
    if isinstance(data, str | os.PathLike):
        return data
    if hasattr(data, "iloc") and hasattr(data, "columns"):
        return store(folder, "list.csv", lambda path: _write_list(data, path, task))
    splits = data if isinstance(data, Mapping) else {"data": data}
    if splits and all(hasattr(split, "with_format") and hasattr(split, "num_rows") for split in splits.values()):
        return store(folder, "shards", lambda path: _write_shards(splits, path))
    raise TypeError(f"data must be a path, a pandas DataFrame or a Hugging Face Dataset, not {type(data).__name__}")


def _write_list(frame: Any, path: Path, task: str) -> None:
    """Makes the paths absolute, because those in a list would be relative to the list, not to the working directory."""

    def is_file(cell: object) -> bool:
        return isinstance(cell, str | os.PathLike) and os.path.isfile(cell)

    sample = frame.iloc[:: len(frame) // 1000 + 1]
    columns = [name for name in frame.columns if any(map(is_file, sample[name]))]
    if not columns:
        raise DataError(f"no column of the DataFrame names existing files; relative paths start from {Path.cwd()}")
    frame = frame.copy()
    for name in columns:
        frame[name] = frame[name].map(lambda cell: os.path.abspath(str(cell)), na_action="ignore")
    for name in frame.columns if task == "multi-label" else ():
        if frame[name].dtype.kind == "O" and any(map(_is_list, frame[name])):
            # An empty cell would mean that the image has no label.
            frame[name] = frame[name].astype(object).map(_json_list, na_action="ignore").fillna("NA")
    frame.to_csv(path, index=False, header=any(isinstance(name, str) for name in frame.columns))


def _is_list(cell: object) -> bool:
    return isinstance(cell, Collection) and not isinstance(cell, str | Mapping)


def _json_list(cell: Any) -> Any:
    """Converts a collection to JSON, because pandas would write its `repr`."""
    items = cell.tolist() if hasattr(cell, "tolist") else sorted(cell) if isinstance(cell, set | frozenset) else cell
    return json.dumps(items, default=str) if _is_list(cell) else cell


def _write_shards(splits: Mapping[str, Any], folder: Path) -> None:
    """Writes one parquet file per split, and embeds the images that the data set holds only by their paths."""
    from datasets.table import embed_table_storage
    from pyarrow.parquet import ParquetWriter

    folder.mkdir()
    for name, split in splits.items():
        with ParquetWriter(folder / f"{name}.parquet", split.features.arrow_schema) as writer:
            for batch in split.with_format("arrow").iter(batch_size=100):
                writer.write_table(embed_table_storage(batch))
