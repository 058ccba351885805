use proptest::prelude::*;

use super::machine::Machine;
use super::{Problem, state_dicts};

/// The opcodes of real checkpoints and similar ones, so that random pickles get past their first bytes.
const OPCODES: &[u8] =
    b"().NKMJGXBCQRabehijqrstu}]\x80\x85\x86\x87\x88\x89\x8a\x8c\x8d\x93\x94\x95c";

#[test]
fn foreign_names_are_refused_by_name() {
    let error = state_dicts(b"\x80\x02cos\nsystem\nX\x02\x00\x00\x00ls\x85R.").unwrap_err();
    assert_eq!(error.offset, 2);
    assert_eq!(error.problem, Problem::Global("os.system".to_owned()));
    let by_stack = state_dicts(b"\x80\x04\x8c\x02os\x8c\x06system\x93.").unwrap_err();
    assert_eq!(by_stack.problem, error.problem);
}

const TENSOR: &[u8] =
    b"ctorch._utils\n_rebuild_tensor_v2\n((X\x07\0\0\0storagectorch\nFloatStorage\n\
    X\x01\0\0\x000NNtQK\0K\x01\x85K\x01\x85tR";

#[test]
fn state_dicts_are_told_apart_by_all_their_keys() {
    // `{"self": ..., "student": {"model": {"w": tensor}}, "teacher": {"model": {"w": tensor}}}`
    let part = |key: &[u8]| [key, b"}X\x05\0\0\0model}X\x01\0\0\0w", TENSOR, b"sss"].concat();
    let program = [
        b"}q\x00X\x04\0\0\0selfh\0s".to_vec(),
        part(b"X\x07\0\0\0student"),
        part(b"X\x07\0\0\0teacher"),
        b".".to_vec(),
    ]
    .concat();
    let dicts = state_dicts(&program).unwrap();
    let keys: Vec<_> = dicts.iter().map(|(keys, _)| &keys[..]).collect();
    assert_eq!(keys, [["student", "model"], ["teacher", "model"]]);
    assert_eq!(dicts[1].1[0].0, "w");
}

/// `{"args": Namespace(x=1), "seen": {2}, "best": 2**70, "model": {"w": tensor}}`, as protocol 2 and
/// as protocol 4 write it.
#[test]
fn objects_beside_the_tensors_are_passed_over() {
    let two = b"cargparse\nNamespace\n)\x81}X\x01\0\0\0xK\x01sbX\x04\0\0\0seen\
        c__builtin__\nset\n]K\x02a\x85R";
    let four =
        b"\x8c\x08argparse\x8c\x09Namespace\x93)\x81}\x8c\x01xK\x01sb\x8c\x04seen\x8f(K\x02\x90";
    for objects in [&two[..], four] {
        let program = [
            b"}(X\x04\0\0\0args",
            objects,
            b"X\x04\0\0\0best\x8a\x09\0\0\0\0\0\0\0\0@X\x05\0\0\0model}X\x01\0\0\0w",
            TENSOR,
            b"su.",
        ]
        .concat();
        let dicts = state_dicts(&program).unwrap();
        assert_eq!(dicts.len(), 1);
        assert_eq!(dicts[0].0, ["model"]);
        assert_eq!(dicts[0].1[0].0, "w");
    }
}

#[test]
fn nesting_and_cycles_neither_overflow_nor_hang() {
    let mut nested = b"N".to_vec();
    nested.resize(1_000_000, 0x85);
    nested.push(b'.');
    assert!(state_dicts(&nested).unwrap().is_empty());
    // A memoised list that is appended to itself.
    assert!(state_dicts(b"]q\x00h\x00a.").unwrap().is_empty());
}

#[test]
fn doubling_by_the_memo_costs_no_memory() {
    // Each repetition pairs the previous result with itself, which would give 2^60 leaves if values were
    // copied.
    let mut program = b"Nq\x00".to_vec();
    program.extend(b"h\x00h\x00\x86q\x00".repeat(60));
    program.push(b'.');
    let (heap, _) = Machine::run(&program).unwrap();
    assert_eq!(heap.objects.len(), 60);
}

#[test]
fn a_wide_tuple_is_no_shape() {
    let storage = b"(X\x07\x00\x00\x00storagectorch\nFloatStorage\nX\x01\x00\x00\x000NNtQ";
    let wide = [&b"("[..], &b"K\x01".repeat(9), b"t"].concat();
    let program = [
        &b"ctorch._utils\n_rebuild_tensor_v2\n("[..],
        storage,
        b"K\x00",
        &wide,
        &wide,
        b"tR.",
    ]
    .concat();
    let problem = state_dicts(&program).unwrap_err().problem;
    assert_eq!(
        problem,
        Problem::Malformed("a tensor of too many dimensions")
    );
}

proptest! {
    #[test]
    fn any_program_ends_with_a_result_and_few_objects(
        program in prop::collection::vec(
            prop_oneof![4 => prop::sample::select(OPCODES), 1 => any::<u8>()],
            0..200,
        )
    ) {
        if let Ok((heap, _)) = Machine::run(&program) {
            prop_assert!(heap.objects.len() <= program.len());
        }
    }
}
