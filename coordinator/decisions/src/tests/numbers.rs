//! Tests of the numbers in the decisions of a regression.

use super::*;

/// Reads the price of the third ant, which was 1300, from a file with this `delimiter`. The `other` row is about the
/// fourth ant, whose price was 1400. Each row has a decision and a cell.
fn read_price(
    delimiter: &str,
    own: [&str; 2],
    other: Option<[&str; 2]>,
) -> Result<(String, Resolved), String> {
    let project = Project::priced();
    let row = |path, previous, [decision, cell]: [&str; 2]| {
        let row = project.row(path, &format!("{decision},CELL,price={previous}"));
        row.replace(',', delimiter)
            .replace("CELL", &format!("\"{cell}\""))
    };
    let mut rows = row("data/ant/2.jpg", 1300, own);
    rows.extend(other.map(|other| row("data/ant/3.jpg", 1400, other)));
    let header = HEADER
        .replace("class", "value:price")
        .replace(',', delimiter);
    let (resolved, manifest) = project.resolve(&header, &[rows])?;
    Ok((project.state(&manifest, "data/ant/2.jpg"), resolved))
}

#[test]
fn confirmed_numbers_survive_the_separators_of_any_spreadsheet() {
    for delimiter in [",", ";", "\t"] {
        for cell in [
            "1300", "1,300", "1.300", "1 300", "1.300,00", "1,300.00", "1'300", "1,30E+03",
        ] {
            let (state, resolved) = read_price(delimiter, ["confirmed", cell], None).unwrap();
            assert_eq!(state, "price=1300 Train", "{cell} beside {delimiter:?}");
            assert!(resolved.notes[0].starts_with("corrections: 0 labels corrected, 1 confirmed"));
            assert_eq!(resolved.warnings, []);
        }
    }
}

#[test]
fn a_corrected_number_is_read_by_its_column_or_refused() {
    for (delimiter, cell, other, expected) in [
        (",", "1,250", None, Ok("1250")),
        (";", "1.250", Some(["confirmed", "1.400"]), Ok("1250")),
        (";", "1.250", Some(["corrected", "950,5"]), Ok("1250")),
        (
            ";",
            "1.250",
            Some(["corrected", "'950.5"]),
            Err("decimals or thousands"),
        ),
        (";", "1.250", None, Err("decimals or thousands")),
        ("\t", "1,250", None, Err("decimals or thousands")),
        (";", "'1,250", None, Err("decimals or thousands")),
        // The page guards a fraction with an apostrophe, which its older versions did not.
        (";", "'1.25", Some(["confirmed", "1.400"]), Ok("1.25")),
        (";", "'123.456", Some(["confirmed", "1.400"]), Ok("123.456")),
        (",", "1.301", Some(["confirmed", "1400"]), Ok("1.301")),
        (";", "01. Mai", None, Err("a date, type the number again")),
        (",", "NA", None, Err("the label is empty")),
    ] {
        let read = read_price(delimiter, ["corrected", cell], other).map(|(state, _)| state);
        match expected {
            Ok(price) => assert_eq!(read, Ok(format!("price={price} Train"))),
            Err(cause) => assert!(
                read.as_ref().is_err_and(|error| error.contains(cause)),
                "{cell}: {read:?}"
            ),
        }
    }
}

#[test]
fn a_number_that_a_spreadsheet_has_changed_is_never_taken_silently() {
    for cell in ["1.3", "1300000"] {
        let refusal = read_price(",", ["confirmed", cell], None).unwrap_err();
        assert!(
            refusal.contains("although the row confirms 1300"),
            "{refusal}"
        );
    }
    for (row, cause) in [
        (
            ["confirmed", "1310"],
            "`price` is 1310 in 0.csv, line 2, and was 1300",
        ),
        (
            ["corrected", "46143"],
            "`price` is 46143 in 0.csv, line 2, and 1100 to 1800 in the data",
        ),
        (
            ["corrected", "1.25"],
            "`price` is 1.25 in 0.csv, line 2, and 1100 to 1800 in the data",
        ),
    ] {
        let (_, resolved) = read_price(",", row, None).unwrap();
        assert!(
            resolved.warnings[0].cause.ends_with(cause),
            "{:?}",
            resolved.warnings
        );
    }
    for cell in ["0", "400", "3000"] {
        assert_eq!(
            read_price(",", ["corrected", cell], None)
                .unwrap()
                .1
                .warnings,
            []
        );
    }
}
