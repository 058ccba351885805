//! Compares each transform, at fixed parameters, with the outputs of torchvision and Pillow recorded by
//! `tests/fixtures/record_augment.py`.

use super::super::crop::resized;
use super::super::geometry::flip;
use super::super::operations::Operation;
use super::super::part::Region;

const RECORDS: &[u8] = include_bytes!("../../../tests/fixtures/augment.bin");

/// Reads the next record: its name, its parameters, and the side and the pixels of its image.
fn record<'a>(rest: &mut &'a [u8]) -> Option<(&'a str, [u32; 4], u32, &'a [u8])> {
    let length = *rest.split_off_first()?;
    let mut take = |length: usize| rest.split_off(..length).unwrap();
    let name = std::str::from_utf8(take(length.into())).unwrap();
    let mut number = || u32::from_le_bytes(take(4).try_into().unwrap());
    let (numbers, side) = (std::array::from_fn(|_| number()), number());
    Some((name, numbers, side, take((3 * side * side) as usize)))
}

#[test]
fn crops_flips_and_operations_give_torchvisions_pixels() {
    let (mut rest, mut image, mut whole, mut found) = (RECORDS, &[][..], 0, 0);
    while let Some((name, numbers, side, pixels)) = record(&mut rest) {
        if name == "picture" {
            (image, whole) = (pixels, side);
            continue;
        }
        let (mut ours, size) = (image.to_vec(), side as usize);
        match Operation::ALL
            .iter()
            .find(|operation| format!("{operation:?}") == name)
        {
            Some(operation) => {
                operation.apply(numbers[0] == 1, &mut ours, side.into(), &mut Vec::new())
            }
            None if name == "crop" => {
                let [left, top, width, height] = numbers;
                let part = Region::new([left, top], [width, height]);
                ours = resized(image, whole.into(), part, side.into());
            }
            None => flip(&mut ours, size),
        }
        assert!(ours == pixels, "{name} {numbers:?} of {whole} pixels");
        found += 1;
    }
    assert_eq!(found, 8 * (6 + 1 + 14 + 9));
}
