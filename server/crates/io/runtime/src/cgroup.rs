//! The memory limit of this process' control group, as containers and systemd's `MemoryMax=` set it.
//!
//! Sources: cgroups(7) for `/proc/self/cgroup`, proc(5) for `/proc/self/mountinfo`.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// Version 1 writes "no limit" as a number near `i64::MAX`.
const UNLIMITED_FROM: u64 = 1 << 62;

/// The lowest limit, in bytes, of the process' cgroup and its visible ancestors. `None` if there is none, or it cannot be read.
///
/// Each call reads the limits again, because a running container can be resized.
pub fn memory_limit_bytes() -> Option<u64> {
    // `INFO` calls this, and a machine may have thousands of other mounts.
    static MOUNTS: OnceLock<String> = OnceLock::new();
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    let mounts = MOUNTS.get_or_init(|| {
        let all = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
        all.split_inclusive('\n').filter(|mount| mount.contains(" - cgroup")).collect()
    });
    limit_from(mounts, read)
}

fn limit_from(mounts: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let files = mounts.lines().filter_map(|mount| limit_files(mount, &groups)).flatten();
    // Version 2 writes "no limit" as `max`, which does not parse.
    files.filter_map(|file| read(&file)?.trim().parse().ok()).filter(|bytes| *bytes < UNLIMITED_FROM).min()
}

/// The files with the limits from the process' group up to the mount point; `None` for a mount without memory limits.
fn limit_files(mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let has = |list: &str, name: &str| list.split(',').any(|item| item == name);
    let (place, kind) = mount.split_once(" - ")?;
    let (controller, file) = match kind.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => ("", "memory.max"),
        ["cgroup", _, options] if has(options, "memory") => ("memory", "memory.limit_in_bytes"),
        _ => return None,
    };
    let mut fields = place.split(' ').skip(3);
    let root = fields.next()?;
    let mount_point = Path::new(fields.next()?);
    let group = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        has(controllers, controller).then_some(path)
    })?;
    // A container often has only its own group mounted.
    let below = Path::new(group).strip_prefix(root).ok()?;
    Some(below.ancestors().map(|dir| mount_point.join(dir).join(file)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_2: &str =
        "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n30 22 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw\n";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let files = [&[("/proc/self/cgroup", groups)], files].concat();
        limit_from(mounts, |path| {
            files.iter().find(|(name, _)| path == Path::new(name)).map(|(_, text)| (*text).into())
        })
    }

    #[test]
    fn the_lowest_limit_of_the_group_and_its_ancestors_counts() {
        let files = [
            ("/cg/a/b/c/memory.max", "max\n"),
            ("/cg/a/b/memory.max", "9000\n"),
            ("/cg/a/memory.max", "5000\n"),
            ("/cg/other/memory.max", "1\n"),
        ];
        assert_eq!(limit("0::/a/b/c\n", VERSION_2, &files), Some(5000));
        assert_eq!(limit("0::/\n", VERSION_2, &files), None);
        assert_eq!(limit("0::/\n", VERSION_2, &[("/cg/memory.max", "7000\n")]), Some(7000));
    }

    #[test]
    fn version_1_is_read_where_a_container_has_its_own_group_mounted() {
        let groups = "5:cpu,cpuacct:/elsewhere\n4:memory:/docker/7f\n0::/\n";
        let mounts = "31 30 0:27 /docker/7f /cg/memory ro - cgroup cgroup rw,memory\n";
        let with = |text| limit(groups, mounts, &[("/cg/memory/memory.limit_in_bytes", text)]);
        assert_eq!(with("268435456\n"), Some(256 << 20));
        assert_eq!(with("9223372036854771712\n"), None);
        assert_eq!(with("garbage"), None);
    }
}
