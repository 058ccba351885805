//! Stores multi-label or regression targets as sparse rows of column index and value. `null` is a missing value.

use scoring::Targets;
use serde::{Deserialize, Deserializer, Serializer};

type Row = Vec<(u32, Option<f32>)>;

pub(crate) fn serialize<S: Serializer>(rows: &[Targets], serializer: S) -> Result<S::Ok, S::Error> {
    let cell = |(output, target): (u32, f32)| (output, (!target.is_nan()).then_some(target));
    serializer.collect_seq(rows.iter().map(|row| row.iter().map(cell).collect::<Row>()))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<Targets>, D::Error> {
    let cell = |(output, target): (u32, Option<f32>)| (output, target.unwrap_or(f32::NAN));
    let row = |cells: Row| cells.into_iter().map(cell).collect();
    let rows = Vec::<Row>::deserialize(deserializer)?;
    Ok(rows.into_iter().map(row).collect())
}
