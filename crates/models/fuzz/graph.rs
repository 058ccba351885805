//! Fuzzes the reader of an exported model's architecture. It must not panic, and whatever it accepts must refer only
//! to values that exist, because the worker's interpreter indexes them without a check.

#![no_main]

use models::graph::{Argument, Fusion, Graph, Reference};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let Ok(graph) = Graph::parse(&String::from_utf8_lossy(bytes)) else {
        return;
    };
    let stages = graph.stages.iter();
    for nodes in stages.flat_map(|stage| [&stage.train, &stage.eval]) {
        let mut alive = vec![true];
        for node in nodes {
            assert!(all_exist(&node.args, &graph, &alive));
            for slot in &node.frees {
                alive[*slot] = false;
            }
            alive.push(node.fusion != Fusion::Absorbed);
        }
        assert!(alive[nodes.len()]);
    }
});

fn all_exist(arguments: &[Argument], graph: &Graph, alive: &[bool]) -> bool {
    arguments.iter().all(|argument| match argument {
        Argument::List(items) => all_exist(items, graph, alive),
        Argument::Reference(Reference::Result(slot, _)) => alive[*slot],
        Argument::Reference(Reference::Constant(index)) => *index < graph.constants.len(),
        Argument::Reference(Reference::Tensor(name)) => {
            let mut tensors = graph.stages.iter().flat_map(|stage| &stage.tensors);
            tensors.any(|tensor| tensor.name == *name)
        }
        _ => true,
    })
}
