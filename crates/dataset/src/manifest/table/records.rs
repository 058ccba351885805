//! The cells of a table. They share one buffer, because an allocation for each record takes several times its text.

use std::ops::Index;

/// The number of records after which [`Records::convert`] releases their memory.
const RELEASED_AT_ONCE: usize = 1 << 14;
/// The bytes of a text from which the buffers for its cells should lie outside the heap.
const LONG_TEXT: usize = 4 << 20;
/// glibc maps a buffer of so many bytes apart from the heap, so that shrinking it returns the memory. For smaller ones,
/// that depends on what the process has freed before.
const ALWAYS_MAPPED: usize = 33 << 20;

#[derive(Clone)]
pub(crate) struct Records {
    text: String,
    /// The start of each cell in `text`, and the end of the last.
    bounds: Vec<usize>,
    /// The line of each record, and the position of its first cell in `bounds`.
    starts: Vec<(u32, usize)>,
}

#[derive(Clone, Copy)]
pub(crate) struct Record<'a> {
    pub(crate) line: u32,
    text: &'a str,
    bounds: &'a [usize],
}

impl<'a> Record<'a> {
    pub(crate) fn len(self) -> usize {
        self.bounds.len() - 1
    }

    /// Like indexing, but the cell outlives the record.
    pub(crate) fn cell(self, at: usize) -> &'a str {
        &self.text[self.bounds[at]..self.bounds[at + 1]]
    }

    pub(crate) fn cells(self) -> impl Iterator<Item = &'a str> + Clone {
        (0..self.len()).map(move |at| self.cell(at))
    }
}

impl Index<usize> for Record<'_> {
    type Output = str;

    fn index(&self, at: usize) -> &str {
        self.cell(at)
    }
}

impl Default for Records {
    fn default() -> Self {
        Self {
            text: String::new(),
            bounds: vec![0],
            starts: Vec::new(),
        }
    }
}

impl Records {
    /// Reserves room for the usual cells of a text of so many `bytes`. Growing buffers would leave gaps in the heap,
    /// whereas room that is not used takes no memory.
    pub(crate) fn for_text(bytes: usize) -> Self {
        let mut records = Self::default();
        let bytes = if bytes < LONG_TEXT {
            bytes
        } else {
            bytes.max(ALWAYS_MAPPED)
        };
        records.text.reserve(bytes);
        records.bounds.reserve(bytes / 8);
        records.starts.reserve(bytes / 16);
        records
    }

    pub(crate) fn len(&self) -> usize {
        self.starts.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    pub(crate) fn push(&mut self, line: u32, cells: impl IntoIterator<Item: AsRef<str>>) {
        self.starts.push((line, self.bounds.len() - 1));
        for cell in cells {
            self.text.push_str(cell.as_ref());
            self.bounds.push(self.text.len());
        }
    }

    pub(crate) fn at(&self, at: usize) -> Record<'_> {
        let (line, first) = self.starts[at];
        let next = self.starts.get(at + 1);
        let last = next.map_or(self.bounds.len() - 1, |(_, first)| *first);
        let (text, bounds) = (&self.text, &self.bounds[first..=last]);
        Record { line, text, bounds }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Record<'_>> + Clone {
        (0..self.len()).map(|at| self.at(at))
    }

    pub(crate) fn remove_first(&mut self, count: usize) {
        self.starts.drain(..count);
    }

    /// Returns the result of `convert` for each record, or the error of the first that has one. It works from the end,
    /// so that the buffers can shrink while the results grow.
    pub(crate) fn convert<T, E>(
        mut self,
        mut convert: impl FnMut(Record) -> Result<T, E>,
    ) -> Result<Vec<T>, E> {
        let (mut results, mut failure) = (Vec::with_capacity(self.len()), None);
        for at in (0..self.len()).rev() {
            match convert(self.at(at)) {
                Ok(result) => results.push(result),
                Err(error) => failure = Some(error),
            }
            if at % RELEASED_AT_ONCE == 0 {
                let (_, first) = self.starts[at];
                self.text.truncate(self.bounds[first]);
                self.bounds.truncate(first + 1);
                self.starts.truncate(at);
                self.text.shrink_to_fit();
                self.bounds.shrink_to_fit();
                self.starts.shrink_to_fit();
            }
        }
        results.reverse();
        failure.map_or(Ok(results), Err)
    }
}

impl<Cells: IntoIterator<Item: AsRef<str>>> FromIterator<(u32, Cells)> for Records {
    fn from_iter<I: IntoIterator<Item = (u32, Cells)>>(records: I) -> Self {
        let mut all = Self::default();
        for (line, cells) in records {
            all.push(line, cells);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conversion_keeps_the_order_and_reports_the_first_error() {
        let lines = 1..2 * RELEASED_AT_ONCE as u32 + 9;
        let cells = |line: u32| vec![format!("é{line}"); line as usize % 3];
        let records = || {
            let mut records = Records::from_iter(lines.clone().map(|line| (line, cells(line))));
            records.remove_first(2);
            records
        };
        let read = |record: Record| Ok::<_, ()>(Vec::from_iter(record.cells().map(str::to_owned)));
        let expected = Vec::from_iter(lines.clone().skip(2).map(cells));
        assert!(records().convert(read) == Ok(expected));
        let refuse = |record: Record| Err::<(), _>(record.line);
        assert_eq!(records().convert(refuse), Err(3));
    }
}
