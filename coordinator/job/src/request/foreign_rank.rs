//! Detects that `srun` or `torchrun` has started several coordinators, which train separate runs. This is not
//! an error, because a sweep does so on purpose.

/// Each launcher's name, the variable that only it sets, and the variable with the process's rank.
const LAUNCHERS: [(&str, &str, &str); 2] = [
    ("torchrun", "TORCHELASTIC_RUN_ID", "RANK"),
    ("srun", "SLURM_STEP_ID", "SLURM_PROCID"),
];

/// Returns a warning if this process is a rank other than 0. `variable` reads the environment.
pub(crate) fn warning(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    LAUNCHERS.into_iter().find_map(|(launcher, mark, rank)| {
        variable(mark)?;
        let rank = variable(rank)?.parse::<u32>().ok().filter(|rank| *rank > 0)?;
        Some(format!(
            "warning: {launcher} started this coordinator as rank {rank}, and each coordinator trains a \
             separate run; for one run, start one coordinator, and `worker --nproc-per-node gpu` on each \
             machine"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_further_rank_of_a_known_launcher_is_warned() {
        for (environment, expected) in [
            ("SLURM_STEP_ID=0 SLURM_PROCID=3", Some(("srun", 3))),
            ("TORCHELASTIC_RUN_ID=none RANK=1", Some(("torchrun", 1))),
            ("SLURM_STEP_ID=2 SLURM_PROCID=0", None),
            ("TORCHELASTIC_RUN_ID=none RANK=0", None),
            ("RANK=1", None),
        ] {
            let found = warning(|name| {
                let mut entries = environment.split(' ');
                entries
                    .find_map(|entry| Some(entry.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
            });
            let start = found.map(|line| line.split(',').next().unwrap().to_owned());
            let expected = expected
                .map(|(by, rank)| format!("warning: {by} started this coordinator as rank {rank}"));
            assert_eq!(start, expected, "{environment}");
        }
    }
}
