//! Compares each transform, at fixed parameters, with the outputs of torchvision and Pillow recorded by
//! `tests/fixtures/record_augment.py`.

use super::super::crop::resized;
use super::super::flip;
use super::super::operations::Operation;
use super::super::part::Region;

const RECORDS: &[u8] = include_bytes!("../../../tests/fixtures/augment.bin");

struct Record {
    name: &'static str,
    numbers: [u32; 4],
    side: u32,
    pixels: &'static [u8],
}

fn records() -> impl Iterator<Item = Record> {
    let mut left = RECORDS;
    let mut take = move |length: usize| {
        let (taken, rest) = left.split_at_checked(length)?;
        left = rest;
        Some(taken)
    };
    std::iter::from_fn(move || {
        let length = take(1)?[0];
        let name = std::str::from_utf8(take(length.into())?).unwrap();
        let mut number = || u32::from_le_bytes(take(4).unwrap().try_into().unwrap());
        let (numbers, side) = (std::array::from_fn(|_| number()), number());
        Some(Record {
            name,
            numbers,
            side,
            pixels: take((3 * side * side) as usize).unwrap(),
        })
    })
}

#[test]
fn flips_and_operations_give_torchvisions_pixels() {
    let (mut image, mut found) = (Vec::new(), 0);
    for Record {
        name,
        numbers,
        side,
        pixels,
    } in records()
    {
        let size = side as usize;
        let mut ours = image.clone();
        match name {
            "picture" => image = pixels.to_vec(),
            "crop" => {}
            _ => {
                let operation = Operation::ALL.iter().find(|of| format!("{of:?}") == name);
                match operation {
                    None => flip(&mut ours, size),
                    Some(of) => of.apply(numbers[0] == 1, &mut ours, size, &mut Vec::new()),
                }
                let apart = ours
                    .iter()
                    .zip(pixels)
                    .filter(|(ours, theirs)| ours != theirs);
                assert_eq!(
                    apart.count(),
                    0,
                    "values of {name} {numbers:?} at {side} pixels"
                );
                found += 1;
            }
        }
    }
    assert_eq!(found, 8 * (1 + 14 + 9));
}

#[test]
fn crops_give_torchvisions_pixels() {
    let (mut image, mut whole, mut found) = (&[][..], 0, 0);
    for record in records() {
        if record.name == "picture" {
            (image, whole) = (record.pixels, record.side);
        }
        if record.name != "crop" {
            continue;
        }
        let [left, top, width, height] = record.numbers;
        let part = Region {
            left,
            top,
            width,
            height,
        };
        let mut ours = vec![0; record.pixels.len()];
        let place = (&mut ours[..], record.side);
        resized((image, whole), part, place);
        assert_eq!(ours, record.pixels, "{part:?} of {whole} pixels");
        found += 1;
    }
    assert_eq!(found, 8 * 6);
}
