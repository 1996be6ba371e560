//! Finds the memory that a server may use: from its settings, `GOMEMLIMIT` or its cgroup.

use std::path::Path;
use std::sync::OnceLock;

use jetwake::config::ConfigError;
use jetwake::ledger::Ledger;

use crate::LOG;

/// The smallest budget. The process needs about half of that without any data.
const MIN: u64 = 32 << 20;
/// The resident size of a server without data.
pub(crate) const PROCESS_BYTES: u64 = 24 << 20;
/// nats-server's Helm chart sets this variable of the Go runtime.
const VARIABLE: &str = "GOMEMLIMIT";

/// The memory of the whole process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    /// Its size.
    pub bytes: u64,
    /// The setting that it comes from.
    pub source: &'static str,
}

impl MemoryBudget {
    /// The `configured` budget, or else the lower of the environment's limits. Zero means none.
    ///
    /// # Errors
    /// The configured budget is too small.
    pub fn find(configured: Option<u64>) -> Result<Option<Self>, ConfigError> {
        match configured {
            None => Ok(Self::of_environment()),
            Some(0) => Ok(None),
            Some(bytes @ MIN..) => Ok(Some(Self { bytes, source: "max_memory" })),
            Some(bytes) => Err(ConfigError {
                field: "max_memory".into(),
                why: format!("found {bytes} bytes, expected at least 32MiB, or 0 for no budget"),
            }),
        }
    }

    /// The lower of `GOMEMLIMIT` and the cgroup's limit, unless the machine has less memory.
    /// The process reads them once, so that all its parts agree.
    pub(crate) fn of_environment() -> Option<Self> {
        static FOUND: OnceLock<Option<MemoryBudget>> = OnceLock::new();
        *FOUND.get_or_init(Self::read_environment)
    }

    fn read_environment() -> Option<Self> {
        let text = std::env::var_os(VARIABLE).unwrap_or_default();
        let limits = [
            (go_limit(&text.to_string_lossy()), VARIABLE),
            (cgroup_limit("/".as_ref()), "the cgroup"),
        ];
        let (bytes, source) =
            limits.into_iter().filter_map(|(bytes, it)| Some((bytes?, it))).min()?;
        machine_memory()
            .is_none_or(|total| bytes < total)
            .then_some(Self { bytes: bytes.max(MIN), source })
    }

    /// Lowers the `usual` size of a queue to the share that the ledger guarantees.
    pub fn fit_queue(budget: Option<Self>, usual: u64) -> u64 {
        budget.map_or(usual, |budget| usual.min(Ledger::guaranteed_share(budget.bytes)))
    }

    /// One part in `divisor` of the budget, and at most `max`.
    pub fn part(budget: Option<Self>, divisor: u64, max: u64) -> u64 {
        budget.map_or(max, |it| max.min(it.bytes / divisor))
    }
}

/// The machine's memory in bytes.
pub(crate) fn machine_memory() -> Option<u64> {
    let info = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()?.saturating_mul(1024))
}

/// Reads a value of `GOMEMLIMIT`. An invalid one is ignored, because it may be meant for another program.
fn go_limit(text: &str) -> Option<u64> {
    if matches!(text, "" | "off" | "0") {
        return None;
    }
    let bytes =
        crate::text::number(text, true).and_then(|it| it.try_into().ok()).filter(|it| *it > 0);
    if bytes.is_none() {
        tracing::warn!(target: LOG, "{VARIABLE} is {text:?}, and is ignored: expected a size such as 512MiB");
    }
    bytes
}

/// The lowest limit of the process's cgroup and those above it, in version 1 or 2. A container may see
/// its own cgroup as the root, and still be told the path on the host.
fn cgroup_limit(root: &Path) -> Option<u64> {
    let own =
        std::fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_else(|_| "0::/".into());
    let limit = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (mount, files): (_, &[&str]) = match controllers {
            // Beyond `memory.high` the kernel throttles the process.
            "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|it| it == "memory") => {
                ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        let dirs = Path::new(path.trim_start_matches('/')).ancestors();
        let paths = dirs
            .flat_map(|dir| files.iter().map(move |file| root.join(mount).join(dir).join(file)));
        let limits = paths.filter_map(|path| std::fs::read_to_string(path).ok());
        limits.filter_map(|text| text.trim().parse().ok()).min()
    };
    own.lines().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_above_the_process_applies() {
        let (first, second) = ("memory/memory.limit_in_bytes", "memory.max");
        for (own, files, expected) in [
            ("0::/\n", &[(second, "268435456\n")][..], Some(256 << 20)),
            ("0::/\n", &[(second, "max\n")], None),
            ("0::/\n", &[(second, "9\n"), ("memory.high", "8\n")], Some(8)),
            (
                "0::/a/b\n",
                &[("a/b/memory.max", "max"), ("a/memory.max", "7"), ("c/memory.max", "3")],
                Some(7),
            ),
            ("5:cpu:/\n4:memory:/docker/1\n0::/\n", &[(first, "9")], Some(9)),
            (
                "4:cpu,memory:/a\n",
                &[(first, "9"), ("memory/a/memory.limit_in_bytes", "8")],
                Some(8),
            ),
            ("5:cpu:/\nnonsense", &[(first, "9")], None),
        ] {
            let root = tempfile::tempdir().unwrap();
            let files = files.iter().map(|(name, text)| (format!("sys/fs/cgroup/{name}"), *text));
            for (name, text) in files.chain([("proc/self/cgroup".into(), own)]) {
                let path = root.path().join(name);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            }
            assert_eq!(cgroup_limit(root.path()), expected, "{own}");
        }
    }

    #[test]
    fn a_budget_is_a_size_or_off() {
        let limits = ["200MiB", "1GiB", "4096B", "4096", "off", "0", "-1", "much"].map(go_limit);
        assert_eq!(
            limits,
            [Some(200 << 20), Some(1 << 30), Some(4096), Some(4096), None, None, None, None]
        );
        assert_eq!(MemoryBudget::find(Some(0)).unwrap(), None);
        assert_eq!(MemoryBudget::find(Some(MIN)).unwrap().unwrap().bytes, MIN);
        assert_eq!(MemoryBudget::find(Some(MIN - 1)).unwrap_err().field, "max_memory");
    }
}
