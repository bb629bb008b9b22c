//! Names one mount of a file system. After another mount, writes that were not synced may be gone, as after a reboot.
//!
//! The ids in `/proc/self/mountinfo` do not help, because a container gets a new bind mount at each start. But ext4, XFS, F2FS and btrfs
//! create a directory in `/sys/fs` at the first mount of a device, and the kernel does not use its inode number again.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// `None` for other file systems and operating systems, and without `/sys`.
pub(super) fn id_of(path: &Path) -> Option<String> {
    let directory = of_block_device(path).or_else(|| of_btrfs(path))?;
    Some(directory.metadata().ok()?.ino().to_string())
}

pub(super) fn has_btrfs_quotas(path: &Path) -> bool {
    of_btrfs(path).is_some_and(|directory| directory.join("qgroups").exists())
}

fn of_block_device(path: &Path) -> Option<PathBuf> {
    let device = rustix::fs::stat(path).ok()?.st_dev;
    let link =
        fs::read_link(format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device)))
            .ok()?;
    let name = link.file_name()?;
    ["ext4", "xfs", "f2fs"]
        .iter()
        .map(|kind| Path::new("/sys/fs").join(kind).join(name))
        .find(|found| found.is_dir())
}

/// The files of btrfs have device numbers of their own, so only the mount table names the disk.
fn of_btrfs(path: &Path) -> Option<PathBuf> {
    let path = path.canonicalize().ok()?;
    let table = fs::read_to_string("/proc/self/mounts").ok()?;
    let mounts =
        table.lines().map(|line| line.split(' ').collect::<Vec<_>>()).filter(|words| words.len() >= 3);
    let mount = mounts
        .filter(|words| path.starts_with(words[1].replace("\\040", " ")))
        .max_by_key(|words| words[1].len())?;
    let [device, _, "btrfs", ..] = mount[..] else { return None };
    // A container may lack the device's node.
    let device = fs::canonicalize(device).unwrap_or_else(|_| device.into());
    let name = device.file_name()?;
    let mut file_systems = fs::read_dir("/sys/fs/btrfs").ok()?.flatten().map(|entry| entry.path());
    file_systems.find(|one| one.join("devices").join(name).exists())
}
