"""The modules of the package must not import each other in a circle, even inside functions."""

import ast
import graphlib
import importlib.util
from collections.abc import Iterator
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parent.parent / "finetune_rs"


def imported_names(file: Path, package: str) -> Iterator[str]:
    """Yields the absolute name of everything that `file`, a module of `package`, imports."""
    for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            source = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
            yield from (f"{source}.{alias.name}" for alias in node.names)


def import_graph(root: Path) -> dict[str, set[str]]:
    """Maps each module of the package in `root` to those of its modules that it imports."""
    names = {}
    for file in root.rglob("*.py"):
        package = ".".join(file.parent.relative_to(root.parent).parts)
        module = package if file.stem == "__init__" else f"{package}.{file.stem}"
        names[module] = set(imported_names(file, package))
    return {
        module: {name if name in names else name.rpartition(".")[0] for name in imported} & names.keys()
        for module, imported in names.items()
    }


def test_no_module_imports_one_that_imports_it() -> None:
    graph = import_graph(PACKAGE)
    assert "finetune_rs.exporter" in graph["finetune_rs.models"]
    graphlib.TopologicalSorter(graph).prepare()


@pytest.mark.parametrize(
    "statement",
    ["from .. import outer", "from ..outer import name", "import sample.outer", "from sample.outer import name"],
)
def test_a_circle_is_found_however_it_is_spelled(tmp_path: Path, statement: str) -> None:
    root = tmp_path / "sample"
    (root / "inner").mkdir(parents=True)
    (root / "outer.py").write_text("def load():\n    from . import inner\n")
    (root / "inner" / "__init__.py").write_text(statement)
    with pytest.raises(graphlib.CycleError):
        graphlib.TopologicalSorter(import_graph(root)).prepare()
