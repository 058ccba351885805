"""Writes data sets and modules that are in memory to files, which the programs can read."""

import hashlib
import os
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from .errors import DataError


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


def with_data_files(settings: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """Returns the settings with paths in place of a `data` or `validation` that is in memory."""
    result = dict(settings)
    for key in ("data", "validation"):
        if settings.get(key) is not None:
            result[key] = _data_file(settings[key], folder)
    return result


def _data_file(data: Any, folder: Path) -> object:
    if isinstance(data, str | os.PathLike):
        return data
    if hasattr(data, "iloc") and hasattr(data, "columns"):
        return store(folder, "list.csv", lambda path: _write_list(data, path))
    splits = data if isinstance(data, Mapping) else {"data": data}
    if splits and all(hasattr(split, "with_format") and hasattr(split, "num_rows") for split in splits.values()):
        return store(folder, "shards", lambda path: _write_shards(splits, path))
    raise TypeError(f"data must be a path, a pandas DataFrame or a Hugging Face Dataset, not {type(data).__name__}")


def _write_list(frame: Any, path: Path) -> None:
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
    frame.to_csv(path, index=False, header=any(isinstance(name, str) for name in frame.columns))


def _write_shards(splits: Mapping[str, Any], folder: Path) -> None:
    """Writes one parquet file per split, and embeds the images that the data set holds only by their paths."""
    from datasets.table import embed_table_storage
    from pyarrow.parquet import ParquetWriter

    folder.mkdir()
    for name, split in splits.items():
        with ParquetWriter(folder / f"{name}.parquet", split.features.arrow_schema) as writer:
            for batch in split.with_format("arrow").iter(batch_size=100):
                writer.write_table(embed_table_storage(batch))
