//! Reads the numbers of a regression's decisions as those of a list, with the help of the values that the page showed.

use dataset::manifest::Decimal;

/// A confirmed number is refused if it differs from the previous one by this factor. A separator that is misread makes
/// at least 1,000, and so do most dates.
const MAX_FACTOR: f32 = 100.0;

/// A cell of a target's column.
pub(crate) struct Cell<'a> {
    /// The text, with the apostrophe that the page writes before a fraction.
    pub(crate) text: &'a str,
    /// The target's value in the column `previous`.
    pub(crate) previous: Option<f32>,
    pub(crate) is_confirmed: bool,
}

impl Cell<'_> {
    fn number(&self) -> &str {
        self.text.strip_prefix('\'').unwrap_or(self.text)
    }

    /// Returns the value of a cell in the page's own form. No spreadsheet has reformatted a cell that still has its
    /// apostrophe, so a point in it is a decimal point.
    fn guarded(&self) -> Option<f32> {
        self.text.strip_prefix('\'')?.parse().ok()
    }

    /// Returns the value that decides what an ambiguous separator means.
    fn expected(&self) -> Option<f32> {
        self.guarded()
            .or(self.previous.filter(|_| self.is_confirmed))
    }

    /// Returns the value, which is NaN if it is not known, or else what is wrong with the cell.
    pub(crate) fn read(&self, decimal: Decimal) -> Result<f32, String> {
        let value = decimal
            .read_near(self.number(), self.expected())
            .map_err(|why| match why {
                Decimal::NOT_A_NUMBER => format!(
                    "{why}; if a spreadsheet has made it a date, type the number again, because another format does \
                     not restore it"
                ),
                _ => why.to_owned(),
            })?;
        let is_far = |previous: &f32| {
            let factor = (value / previous).abs();
            factor.is_normal() && factor.max(factor.recip()) >= MAX_FACTOR
        };
        match self.previous.filter(|_| self.is_confirmed).filter(is_far) {
            None => Ok(value),
            Some(previous) => Err(format!(
                "although the row confirms {previous}, so a spreadsheet has probably changed it: restore the number, \
                 or change the decision to corrected"
            )),
        }
    }
}

/// Returns the decimal separator of a column. As the other rows of a list would, the previous values show whether the
/// target is large enough to have thousands.
pub(crate) fn decimal_of(cells: &[Cell], delimiter: u8) -> Decimal {
    let previous: Vec<String> = cells
        .iter()
        .filter_map(|cell| Some(cell.previous?.trunc().to_string()))
        .collect();
    // A guarded cell keeps the page's point, and says nothing about the cells that a spreadsheet has written.
    let own = cells.iter().filter(|cell| cell.guarded().is_none());
    let own = own.map(|cell| (cell.number(), cell.expected()));
    let previous = previous.iter().map(|text| (text.as_str(), None));
    Decimal::of_expected(own.chain(previous), Some(delimiter))
}
