//! `--workers auto`: one worker for each GPU of this machine.

use super::{BrokenRule, ConfigError, Given};

/// The number of workers on a CPU. Two can run trials side by side, and a default batch has two ghost groups.
const ON_A_CPU: usize = 2;

/// Replaces `auto` by a number. `gpus` counts the visible GPUs, which can take seconds.
pub(super) fn resolve(
    given: &mut Given,
    gpus: impl FnOnce() -> usize,
    cores: usize,
) -> Result<(), ConfigError> {
    if !given.is("workers", "auto") {
        return Ok(());
    }
    if given.is("no-spawn", "true") {
        let sentence = "workers auto counts the GPUs of this machine: with no-spawn, give the number of workers";
        return Err(BrokenRule::new(&["workers", "no-spawn"], sentence.to_owned()).into());
    }
    let spares = given.text("spares").and_then(|text| text.parse().ok());
    let workers = match if given.is("device", "cpu") { 0 } else { gpus() } {
        0 => ON_A_CPU.min(cores),
        gpus => gpus.saturating_sub(spares.unwrap_or(0)).max(1),
    };
    given.set("workers", &workers.to_string());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_gpu_gets_a_worker_or_a_spare() {
        let workers = |further: &str, gpus, cores| {
            let mut given = toml::from_str(&format!("workers = 'auto'\n{further}")).unwrap();
            resolve(&mut given, || gpus, cores).ok()?;
            given.text("workers")?.parse::<usize>().ok()
        };
        assert_eq!(workers("", 1, 16), Some(1));
        assert_eq!(workers("spares = 1", 8, 16), Some(7));
        assert_eq!(workers("device = 'cpu'", 8, 16), Some(2));
        assert_eq!(workers("", 0, 1), Some(1));
        assert_eq!(workers("no-spawn = true", 8, 16), None);
    }
}
