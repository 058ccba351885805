//! Finds the run of a student from that of the teacher that its job trains first, and the reverse.

use std::path::{Path, PathBuf};

use rundir::STUDENT;

use super::location::stored_run;
use crate::exit::Failure;

pub(crate) const SUFFIX: &str = "-teacher";

pub(crate) fn teacher_location(student: &Path) -> PathBuf {
    format!(
        "{}{SUFFIX}",
        student.to_string_lossy().trim_end_matches('/')
    )
    .into()
}

/// Returns `None` if the teacher has been renamed, which makes it an ordinary run.
pub(crate) fn student_location(teacher: &Path) -> Option<PathBuf> {
    teacher
        .to_str()?
        .trim_end_matches('/')
        .strip_suffix(SUFFIX)
        .map(PathBuf::from)
}

/// Whether the run in `directory` was started as a teacher, and its student has not begun to train.
pub(crate) fn awaits_student(directory: &Path) -> Result<bool, Failure> {
    let student = student_location(&bucket::cache::origin(directory));
    let Some(student) = student.filter(|_| directory.join(STUDENT).exists()) else {
        return Ok(false);
    };
    Ok(stored_run(&student)?.is_none_or(|student| !student.record.has_progress()))
}
