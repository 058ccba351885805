//! Formats predictions as CSV that is safe to open in a spreadsheet.

use std::collections::HashSet;

use common::inference::{Outcome, Prediction, Response};
use common::marks::causes;
use input::class_name;
use input::spreadsheet::{path_cell, text_cell};
use scoring::Objective;

pub(crate) struct Table<'a> {
    /// The names of the model's outputs.
    names: &'a [String],
    /// The headings between `path` and `error`.
    columns: Vec<String>,
    /// The heading of the last column, which gives way to an output of the same name.
    warning: String,
}

impl<'a> Table<'a> {
    pub(crate) fn new(objective: Objective, names: &'a [String], top: usize) -> Self {
        let mut columns: Vec<String> = match objective {
            Objective::SingleLabel => (1..=top.min(names.len()))
                .flat_map(|rank| match rank {
                    1 => ["label", "probability"].map(str::to_owned),
                    _ => [format!("label_{rank}"), format!("probability_{rank}")],
                })
                .chain(["unknown".to_owned()])
                .collect(),
            Objective::MultiLabel => [&["labels".to_owned()], names].concat(),
            Objective::Regression => (names.iter())
                .flat_map(|name| ["", "_low", "_high"].map(|suffix| format!("{name}{suffix}")))
                .collect(),
        };
        let mut taken = HashSet::from(["path", "error"].map(str::to_owned));
        let mut warning = "warning".to_owned();
        // A heading that is already taken gets a trailing underscore.
        for column in columns.iter_mut().chain([&mut warning]) {
            while !taken.insert(column.clone()) {
                column.push('_');
            }
        }
        Self {
            names,
            columns,
            warning,
        }
    }

    pub(crate) fn header(&self) -> String {
        let columns = Vec::from_iter(self.columns.iter().map(|name| text_cell(name)));
        format!("path,{},error,{}\n", columns.join(","), self.warning)
    }

    pub(crate) fn row(&self, answer: &Response<Prediction>) -> String {
        let (mut cells, problem) = match &answer.outcome {
            Outcome::Done(prediction) => (self.cells(prediction), String::new()),
            Outcome::Failed { error } => (Vec::new(), text_cell(error)),
        };
        cells.resize(self.columns.len(), String::new());
        let path = path_cell(&answer.path);
        let warning = text_cell(&causes(&answer.warnings));
        format!("{path},{},{problem},{warning}\n", cells.join(","))
    }

    fn cells(&self, prediction: &Prediction) -> Vec<String> {
        // The model computes in float32, so further digits would mean nothing.
        let number = |value: Option<&f64>| {
            value.map_or_else(String::new, |value| format!("{:?}", *value as f32))
        };
        let mut cells = Vec::new();
        match prediction {
            Prediction::Classes {
                classes,
                probabilities,
                unknown,
            } => {
                for (class, probability) in classes.iter().zip(probabilities) {
                    cells.extend([text_cell(class), number(Some(probability))]);
                }
                cells.extend(unknown.map(|unknown| unknown.to_string()));
            }
            Prediction::Labels {
                labels,
                probabilities,
            } => {
                cells.push(text_cell(&class_name::join(labels)));
                let values = self.names.iter().map(|name| probabilities.get(name));
                cells.extend(values.map(number));
            }
            Prediction::Numbers { values, intervals } => {
                for name in self.names {
                    let bound = |at: usize| intervals.get(name)?.as_ref()?.get(at);
                    cells.extend([values.get(name), bound(0), bound(1)].map(number));
                }
            }
        }
        cells
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_text_and_numbers_stay_numbers() {
        let names = ["error", "=1,2"].map(str::to_owned);
        for (objective, fields, header, row) in [
            (
                Objective::SingleLabel,
                r#""classes":["-1","-1+2"],"probabilities":[0.75,0.25]"#,
                "label,probability,label_2,probability_2,unknown",
                "-1,0.75,'-1+2,0.25,,",
            ),
            (
                Objective::MultiLabel,
                r#""labels":["=1,2","error"],"probabilities":{"=1,2":0.5,"error":1e-9}"#,
                r#"labels,error_,"'=1,2""#,
                r#""'=1,2|error",1e-9,0.5,"#,
            ),
            (
                Objective::MultiLabel,
                r#""labels":["a|b","c"],"probabilities":{}"#,
                r#"labels,error_,"'=1,2""#,
                r"a\|b|c,,,",
            ),
            (
                Objective::MultiLabel,
                r#""error":"a \"b\"""#,
                r#"labels,error_,"'=1,2""#,
                r#",,,"a ""b""""#,
            ),
            (
                Objective::Regression,
                r#""values":{"=1,2":3,"error":-1.5},"intervals":{"=1,2":null,"error":[-2,-1]}"#,
                r#"error_,error_low,error_high,"'=1,2","'=1,2_low","'=1,2_high""#,
                "-1.5,-2.0,-1.0,3.0,,,",
            ),
        ] {
            let answer = serde_json::from_str(&format!(r#"{{"path":"@a.jpg",{fields}}}"#)).unwrap();
            let table = Table::new(objective, &names, 5);
            assert_eq!(table.header(), format!("path,{header},error,warning\n"));
            assert_eq!(table.row(&answer), format!("./@a.jpg,{row},\n"));
        }
    }

    #[test]
    fn the_last_column_has_the_warnings_and_takes_no_name_from_an_output() {
        let names = ["warning".to_owned()];
        let line = r#"{"path":"a","labels":[],"probabilities":{"warning":0.25},
            "warnings":[{"kind":"input_type","cause":"is odd, or not","remedy":""}]}"#;
        let table = Table::new(Objective::MultiLabel, &names, 5);
        assert_eq!(table.header(), "path,labels,warning,error,warning_\n");
        let row = table.row(&serde_json::from_str(line).unwrap());
        assert_eq!(row, "a,,0.25,,\"is odd, or not\"\n");
    }
}
