//! Splits the decodable files into training, validation and test sets, either as the data set defines or at
//! random.

use std::collections::{BTreeMap, BTreeSet};

use super::inherited::EarlierSets;
use super::related::RelatedImages;
use crate::RunSpec;
use crate::event::{Checksum, DataError, DataFile, Part, SplitNote, SplitOrigin, Untrained};
use crate::split::{Division, DivisionSetting, Duplicates, Labelled, Method, Split};

/// A run's split, and the classes that it leaves without training images.
#[derive(Debug)]
pub struct Sets {
    pub split: Split,
    /// The classes whose images are all in the validation or test set.
    pub untrained: Vec<Untrained>,
    /// How the split treats groups and duplicates.
    pub notes: Vec<SplitNote>,
}

/// A data set's file list, with its classes and the files that cannot be decoded.
#[derive(Debug)]
pub struct Files<'a> {
    /// All files, indexed by sample.
    pub all: &'a [DataFile],
    /// The checksums that are known, indexed by sample. It may be too short.
    pub checksums: &'a [Option<Checksum>],
    /// The class names, indexed by label. Empty for an objective without classes, whose strata need not all train.
    pub classes: &'a [String],
    /// The samples that cannot be decoded, each with the decoder's error message.
    pub bad: &'a BTreeMap<u32, String>,
}

impl Files<'_> {
    /// Returns the training, validation and test sets of a run with this recipe that knows of no duplicates.
    pub fn divide(&self, spec: &RunSpec) -> Result<Sets, DataError> {
        self.divide_with(spec, None)
    }

    /// Returns what decides which images a new run validates on.
    pub fn origin(&self, spec: &RunSpec) -> SplitOrigin {
        match spec.division.method {
            _ if self.count(Part::Validation) > 0 => spec.fixed_split.unwrap_or(SplitOrigin::Data),
            Method::Random => SplitOrigin::Random,
            Method::Stratified => SplitOrigin::Stratified,
        }
    }

    /// Like [`divide`](Self::divide), with the result of a search for duplicates if there was one.
    pub fn divide_with(
        &self,
        spec: &RunSpec,
        duplicates: Option<&Duplicates>,
    ) -> Result<Sets, DataError> {
        let related = RelatedImages::new(self.all, duplicates);
        let origin = self.origin(spec);
        let earlier = EarlierSets::new(self.all, self.checksums, &spec.inherited);
        let mut notes = Vec::new();
        let (validates, tests) = (self.count(Part::Validation) > 0, self.count(Part::Test) > 0);
        self.check_settings(spec)?;
        let to_train = self.good(|part| matches!(part, Part::Any | Part::Train));
        let lacking = self.lacking(&to_train);
        if !lacking.is_empty() {
            return Err(DataError::Untrainable { classes: lacking });
        }
        let samples = |labelled: &[Labelled]| labelled.iter().map(|(sample, _)| *sample).collect();
        let mut split = if validates {
            Split {
                train: samples(&to_train),
                validation: samples(&self.good(|part| part == Part::Validation)),
                test: Vec::new(),
            }
        } else {
            let test = if tests { 0.0 } else { spec.division.test };
            let division = Division {
                test,
                ..spec.division
            };
            let draw = |samples: &[Labelled], notes: &mut Vec<SplitNote>| {
                self.draw(samples, division, spec.seed, &related, notes)
            };
            // The earlier test set gives way to one that the data defines, and to `--test-fraction 0`.
            let is_asked = spec.division_asked.contains(&DivisionSetting::TestFraction);
            let keeps_test = !tests && (test > 0.0 || !is_asked);
            let draw_new = |new: &[Labelled]| draw(new, &mut Vec::new()).ok();
            let kept = earlier.split(&to_train, keeps_test, || related.groups(), draw_new);
            let fill = |(split, note)| {
                if division.is_filled_by(&split) {
                    return Some((split, note));
                }
                let split = earlier.redivide_held_out(split, division, related.groups());
                division
                    .is_filled_by(&split)
                    .then_some((split, SplitNote::HeldOutRedivided))
            };
            match kept.and_then(fill) {
                Some((split, note)) => {
                    notes.push(note);
                    split
                }
                None => draw(&to_train, &mut notes)?,
            }
        };
        if tests {
            split.test = samples(&self.good(|part| part == Part::Test));
        }
        for (part, named, set) in [
            ("validation", validates, &split.validation),
            ("test", tests, &split.test),
        ] {
            if named && set.is_empty() {
                return Err(DataError::EmptyPart { part });
            }
        }
        related.withhold_unlabelled(&mut split, spec.unlabelled);
        let trained: Vec<Labelled> = split.train.iter().map(|at| self.labelled(*at)).collect();
        notes.extend(related.across(&split, origin));
        notes.extend(earlier.across(&split, origin));
        Ok(Sets {
            untrained: self.lacking(&trained),
            split,
            notes,
        })
    }

    /// Splits `samples` at random. A stratified split keeps related images together.
    fn draw(
        &self,
        samples: &[Labelled],
        division: Division,
        seed: u64,
        related: &RelatedImages,
        notes: &mut Vec<SplitNote>,
    ) -> Result<Split, DataError> {
        let plain = division
            .draw(samples, seed)
            .ok_or_else(|| DataError::TooFewImages {
                usable: samples.len(),
                required: division.required(self.classes.len()),
            })?;
        if division.method == Method::Random {
            return Ok(plain);
        }
        let split = related.regroup(&plain, seed, notes)?;
        notes.extend(self.unvalidated(&plain, &split));
        Ok(split)
    }

    /// Names the classes that have validation images in the `plain` split, but none in the `grouped` one.
    fn unvalidated(&self, plain: &Split, grouped: &Split) -> Option<SplitNote> {
        let labels = |set: &[u32]| BTreeSet::from_iter(set.iter().map(|at| self.labelled(*at).1));
        let (plain, grouped) = (labels(&plain.validation), labels(&grouped.validation));
        let name = |label: &u32| self.classes.get(*label as usize).cloned();
        let classes: Vec<String> = plain.difference(&grouped).filter_map(name).collect();
        (!classes.is_empty()).then_some(SplitNote::Unvalidated { classes })
    }

    /// Names the classes that have samples in `train`, but none that can be decoded.
    pub(super) fn undecodable(&self, train: &[u32]) -> Option<SplitNote> {
        let mut decodes = BTreeMap::new();
        for (sample, label) in train.iter().map(|at| self.labelled(*at)) {
            *decodes.entry(label).or_insert(false) |= !self.bad.contains_key(&sample);
        }
        decodes.retain(|_, decodes| !*decodes);
        let name = |label: u32| self.classes.get(label as usize).cloned();
        let classes: Vec<String> = decodes.into_keys().filter_map(name).collect();
        (!classes.is_empty()).then_some(SplitNote::Undecodable { classes })
    }

    /// Rejects explicit split settings that conflict with a split that the data set already defines.
    fn check_settings(&self, spec: &RunSpec) -> Result<(), DataError> {
        let (validation, test) = (self.count(Part::Validation), self.count(Part::Test));
        for &setting in &spec.division_asked {
            if validation > 0 || test > 0 && setting == DivisionSetting::TestFraction {
                return Err(DataError::AlreadyDivided {
                    setting,
                    validation,
                    test,
                });
            }
        }
        Ok(())
    }

    fn count(&self, part: Part) -> usize {
        self.all.iter().filter(|file| file.part == part).count()
    }

    fn labelled(&self, sample: u32) -> Labelled {
        let file = self.all.get(sample as usize);
        (sample, file.map_or(0, |file| file.label))
    }

    /// Returns the decodable samples, with their labels, whose part satisfies `wanted`.
    fn good(&self, wanted: impl Fn(Part) -> bool) -> Vec<Labelled> {
        let files = (0..).zip(self.all);
        files
            .filter(|(sample, file)| wanted(file.part) && !self.bad.contains_key(sample))
            .map(|(sample, file)| (sample, file.label))
            .collect()
    }

    /// Returns the classes that do not occur in `samples`.
    fn lacking(&self, samples: &[Labelled]) -> Vec<Untrained> {
        let mut there = vec![false; self.classes.len()];
        for (_, label) in samples {
            if let Some(there) = there.get_mut(*label as usize) {
                *there = true;
            }
        }
        let bad = || self.bad.keys().map(|sample| self.labelled(*sample).1);
        let untrained = |(label, class): (u32, &String)| Untrained {
            class: class.clone(),
            bad: bad().filter(|bad_label| *bad_label == label).count(),
        };
        let classes = (0..).zip(self.classes);
        let lacking = classes.filter(|(label, _)| !there[*label as usize]);
        lacking.map(untrained).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::spec;
    use crate::fixtures::{data_file, insects};

    /// Builds a file list from (part, label, count) triples, in the given order.
    fn files(counts: &[(Part, u32, usize)]) -> Vec<DataFile> {
        let each = counts.iter().flat_map(|(part, label, count)| {
            (0..*count).map(move |number| DataFile {
                part: *part,
                ..data_file(format!("{part:?}/{label}/{number}.jpg"), *label, None)
            })
        });
        each.collect()
    }

    fn divide(
        all: &[DataFile],
        bad: &[u32],
        change: impl FnOnce(&mut RunSpec),
    ) -> Result<Sets, DataError> {
        let mut spec = spec(1, 0);
        change(&mut spec);
        let bad = bad.iter().map(|at| (*at, "is empty".to_owned())).collect();
        let mut files = insects(all);
        files.bad = &bad;
        files.divide(&spec)
    }

    const DIVIDED: [(Part, u32, usize); 5] = [
        (Part::Train, 0, 3),
        (Part::Train, 1, 2),
        (Part::Validation, 0, 1),
        (Part::Validation, 1, 1),
        (Part::Test, 0, 2),
    ];

    #[test]
    fn a_class_is_undecodable_if_all_its_training_images_are() {
        let files = Files {
            all: &files(&[(Part::Any, 0, 3), (Part::Any, 1, 3)]),
            checksums: &[],
            classes: &["ant".to_owned(), "bee".to_owned()],
            bad: &[0, 1, 3].map(|at| (at, "is empty".to_owned())).into(),
        };
        let classes = vec!["ant".to_owned()];
        let note = SplitNote::Undecodable { classes };
        assert_eq!(files.undecodable(&[0, 1, 3, 4]), Some(note));
        assert_eq!(files.undecodable(&[0, 2, 4, 3]), None);
        assert_eq!(files.undecodable(&[4, 5]), None);
    }

    #[test]
    fn an_unlabelled_duplicate_of_a_held_out_image_does_not_train() {
        let all = files(&[&DIVIDED[..], &[(Part::Train, 0, 2)]].concat());
        let found = Duplicates {
            copies: vec![(0, 5), (7, 9), (1, 10)],
            ..Duplicates::default()
        };
        let spec = RunSpec {
            unlabelled: 2,
            ..spec(1, 0)
        };
        let sets = insects(&all).divide_with(&spec, Some(&found)).unwrap();
        assert_eq!(sets.split.train, [0, 1, 2, 3, 4, 10]);
    }

    #[test]
    fn data_that_is_divided_stays_as_it_is() {
        let split = divide(&files(&DIVIDED), &[1], |_| {}).unwrap().split;
        let expected = Split {
            train: vec![0, 2, 3, 4],
            validation: vec![5, 6],
            test: vec![7, 8],
        };
        assert_eq!(split, expected);
        // Without a validation set, one is drawn from the training set, and the test set is unchanged.
        let tested = [(Part::Train, 0, 4), (Part::Train, 1, 4), (Part::Test, 1, 2)];
        let split = divide(&files(&tested), &[], |_| {}).unwrap().split;
        assert_eq!(split.test, [8, 9]);
        assert_eq!((split.train.len(), split.validation.len()), (6, 2));
    }

    #[test]
    fn settings_that_divide_contradict_data_that_is_divided() {
        use DivisionSetting::{Split, TestFraction, ValidationFraction};
        let tested = [(Part::Train, 0, 4), (Part::Train, 1, 4), (Part::Test, 1, 2)];
        for (all, setting, refused) in [
            (&DIVIDED[..], ValidationFraction, true),
            (&DIVIDED[..], Split, true),
            (&DIVIDED[..], TestFraction, true),
            (&tested, ValidationFraction, false),
            (&tested, TestFraction, true),
            (&[(Part::Any, 0, 9), (Part::Any, 1, 9)], Split, false),
        ] {
            let ask = |spec: &mut RunSpec| spec.division_asked = vec![setting];
            let flag = format!("--{}", setting.name());
            let result = divide(&files(all), &[], ask);
            let names_flag = result.is_err_and(|error| error.to_string().contains(&flag));
            assert_eq!(names_flag, refused, "{flag}");
        }
    }

    #[test]
    fn a_class_with_nothing_to_train_on_is_refused_by_name() {
        let all = files(&[(Part::Any, 0, 4), (Part::Any, 1, 2)]);
        let refused = divide(&all, &[4, 5], |_| {}).unwrap_err().to_string();
        assert!(
            refused.starts_with("1 class has no image to train on: bee (2 cannot be decoded);"),
            "{refused}"
        );
        let validated = files(&[
            (Part::Train, 0, 2),
            (Part::Validation, 0, 1),
            (Part::Validation, 1, 1),
        ]);
        let refused = divide(&validated, &[], |_| {}).unwrap_err().to_string();
        assert!(refused.contains("train on: bee;"), "{refused}");
        let unread = divide(&files(&DIVIDED), &[5, 6], |_| {}).unwrap_err();
        assert!(unread.to_string().contains("validation"), "{unread}");
    }

    #[test]
    fn a_class_that_a_random_split_leaves_nothing_of_is_reported() {
        let all = files(&[(Part::Any, 0, 9), (Part::Any, 1, 1)]);
        let took_all = (0..99).find_map(|seed| {
            let sets = divide(&all, &[], |spec| {
                spec.division.method = Method::Random;
                spec.seed = seed;
            });
            let sets = sets.unwrap();
            (!sets.split.train.contains(&9)).then_some(sets.untrained)
        });
        let bee = Untrained {
            class: "bee".to_owned(),
            bad: 0,
        };
        assert_eq!(took_all, Some(vec![bee]));
        for seed in 0..99 {
            let sets = divide(&all, &[], |spec| spec.seed = seed).unwrap();
            assert!(sets.split.train.contains(&9) && sets.untrained.is_empty());
        }
    }
}
