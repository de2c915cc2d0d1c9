//! How much memory this process may use: the machine's, or less if a cgroup limits it.

use std::path::{Path, PathBuf};

use procfs::process::MountInfo;
use procfs::{FromRead, ProcessCGroup, ProcessCGroups};

/// Reads a file in `/proc` or in a cgroup file system; `None` if it does not exist.
type Read<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// The lowest of the machine's memory and the limits of this process's cgroups, in bytes.
pub(super) fn available(read: Read<'_>) -> Option<u64> {
    let text = |path: &str| read(Path::new(path)).unwrap_or_default();
    // Not `procfs::Meminfo`: it fails if any of its many fields is missing, as in some sandboxes.
    let machine = number_after("MemTotal:", &text("/proc/meminfo")).map(|kib| kib * 1024);
    let groups = ProcessCGroups::from_read(text("/proc/self/cgroup").as_bytes());
    let (groups, mounts) =
        (groups.map(|it| it.0).unwrap_or_default(), text("/proc/self/mountinfo"));
    let mounts = mounts.lines().filter_map(|line| MountInfo::from_line(line).ok());
    let directories = mounts.flat_map(|mount| group_directories(&mount, &groups));
    directories.filter_map(|directory| limit(&directory, read)).chain(machine).min()
}

/// The directories of this process's cgroup and of its ancestors, if `mount` is a hierarchy that controls memory.
fn group_directories(mount: &MountInfo, groups: &[ProcessCGroup]) -> Vec<PathBuf> {
    let own = match mount.fs_type.as_str() {
        "cgroup2" => groups.iter().find(|group| group.controllers.is_empty()),
        "cgroup" if mount.super_options.contains_key("memory") => {
            groups.iter().find(|group| group.controllers.iter().any(|name| name == "memory"))
        }
        _ => return Vec::new(),
    };
    // In a container only a subtree is mounted, and `root` names it.
    let below = own.and_then(|own| Path::new(&own.pathname).strip_prefix(&mount.root).ok());
    below.unwrap_or(Path::new("")).ancestors().map(|group| mount.mount_point.join(group)).collect()
}

/// The lowest limit of one cgroup. "No limit" is `max` in v2, and a huge number in v1.
fn limit(directory: &Path, read: Read<'_>) -> Option<u64> {
    let files = ["memory.max", "memory.high", "memory.limit_in_bytes"];
    let own = files.iter().filter_map(|file| read(&directory.join(file))?.trim().parse().ok());
    // Only v1 also reports the limits of ancestors that are not mounted.
    let stat = read(&directory.join("memory.stat")).unwrap_or_default();
    own.chain(number_after("hierarchical_memory_limit ", &stat)).min()
}

fn number_after(label: &str, text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: (&str, &str) = ("/proc/meminfo", "MemTotal:   8 kB\nMemFree:  1 kB\n");
    const V2: (&str, &str) =
        ("/proc/self/mountinfo", "30 24 0:26 / /cg rw,nosuid shared:4 - cgroup2 cgroup2 rw\n");

    fn with_files(files: &[(&str, &str)]) -> Option<u64> {
        let find = |path: &Path| files.iter().find(|(name, _)| Path::new(name) == path);
        available(&|path| find(path).map(|(_, text)| (*text).to_owned()))
    }

    #[test]
    fn without_a_lower_limit_it_is_the_machines_memory() {
        assert_eq!(with_files(&[]), None);
        assert_eq!(with_files(&[MACHINE]), Some(8192));
        for limit in ["max\n", "9000\n"] {
            let files = [MACHINE, V2, ("/proc/self/cgroup", "0::/\n"), ("/cg/memory.max", limit)];
            assert_eq!(with_files(&files), Some(8192));
        }
    }

    #[test]
    fn the_lowest_limit_of_a_v2_group_and_its_ancestors_counts() {
        let mut files = vec![
            MACHINE,
            V2,
            ("/proc/self/cgroup", "0::/a.slice/b.service\n"),
            ("/cg/other.slice/memory.max", "1\n"),
            ("/cg/a.slice/b.service/memory.max", "5000\n"),
        ];
        assert_eq!(with_files(&files), Some(5000));
        files.push(("/cg/a.slice/memory.high", "4000\n"));
        assert_eq!(with_files(&files), Some(4000));
    }

    #[test]
    fn a_v1_container_sees_only_its_own_subtree() {
        let mounts = "37 36 0:33 /docker/x /cg/cpu rw - cgroup cgroup rw,cpu\n\
                      40 36 0:36 /docker/x /cg/memory rw - cgroup cgroup rw,memory\n";
        let mut files = vec![
            MACHINE,
            ("/proc/self/mountinfo", mounts),
            ("/proc/self/cgroup", "5:cpu:/elsewhere\n4:memory:/docker/x/job\n0::/\n"),
            ("/cg/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("/cg/memory/job/memory.limit_in_bytes", "3000\n"),
        ];
        assert_eq!(with_files(&files), Some(3000));
        files.push(("/cg/memory/memory.stat", "cache 5\nhierarchical_memory_limit 2000\n"));
        assert_eq!(with_files(&files), Some(2000));
    }
}
