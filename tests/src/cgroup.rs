//! A memory cgroup, in which the kernel enforces a limit as it does for a container.

use std::fs;
use std::path::{Path, PathBuf};

/// A child of this process's cgroup. Dropping it removes it, once its processes have exited.
pub struct MemoryCgroup(PathBuf);

impl MemoryCgroup {
    /// Returns `None` if this process may not create one.
    pub fn create(limit_bytes: u64) -> Option<Self> {
        fs::read_to_string("/proc/self/cgroup").ok()?.lines().find_map(|line| {
            let (controllers, parent) = line.split_once(':')?.1.split_once(":/")?;
            let (mount, file) = match controllers {
                "memory" => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
                "" => ("/sys/fs/cgroup", "memory.max"),
                _ => return None,
            };
            let path =
                Path::new(mount).join(parent).join(format!("quoris-{}", crate::ports::free_port()));
            fs::create_dir(&path).ok()?;
            let (limit, cgroup) = (path.join(file), Self(path));
            (limit.exists() && fs::write(limit, limit_bytes.to_string()).is_ok()).then_some(cgroup)
        })
    }

    /// A script for `sh -c` that runs its arguments in the cgroup.
    pub fn launcher_script(&self) -> String {
        format!(r#"echo $$ >'{}/cgroup.procs' && exec "$0" "$@""#, self.0.display())
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
