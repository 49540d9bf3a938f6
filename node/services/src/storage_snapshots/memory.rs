//! Copies the memory of a running container to files, without pausing it.
//!
//! The copy is inconsistent, and is never restored. It has the pages in the order in which CRIU
//! writes them, so a later checkpoint shares the chunks of all memory that has not changed.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Write},
    ops::Range,
    os::unix::fs::FileExt,
    path::Path,
};

use boss_node_host::disk::Ledger;
use nix::unistd::{SysconfVar, sysconf};

/// The number of pages that are read at once.
const BATCH_PAGES: usize = 256;
/// The size of a page's entry in `/proc/PID/pagemap`.
const ENTRY_BYTES: usize = 8;
/// The flags of such an entry.
const PRESENT: u64 = 1 << 63;
const FILE_OR_SHARED: u64 = 1 << 61;
const EXCLUSIVE: u64 = 1 << 56;
/// A mapping that uses less than one page in this many is skipped, because searching it takes longer
/// than sending its pages. Some runtimes reserve terabytes.
const SPARSENESS_MAX: u64 = 4_096;

/// Writes a file to `dir` for each process that `processes` lists. Blocks.
pub(super) fn copy(
    processes: impl Fn() -> Vec<u32>,
    ledger: &Ledger,
    dir: &Path,
) -> io::Result<()> {
    for pid in processes() {
        // The process may have exited, and one outside the container may have its PID by now.
        if let Ok(process) = Process::open(pid)
            && processes().contains(&pid)
        {
            let mut file = File::create(dir.join(pid.to_string()))?;
            process.read_pages(|pages| {
                ledger.ensure_blocking(dir, pages.len())?;
                file.write_all(pages)
            })?;
        }
    }
    Ok(())
}

struct Process {
    mappings: Vec<Range<u64>>,
    pagemap: File,
    memory: File,
}

impl Process {
    fn open(pid: u32) -> io::Result<Self> {
        let open = |name| File::open(format!("/proc/{pid}/{name}"));
        let mappings = anonymous_mappings(BufReader::new(open("smaps")?))?;
        Ok(Self { mappings, pagemap: open("pagemap")?, memory: open("mem")? })
    }

    /// Passes the resident anonymous pages to `output`, except those that are unmapped meanwhile.
    fn read_pages(&self, mut output: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let page_bytes =
            sysconf(SysconfVar::PAGE_SIZE)?.ok_or(io::ErrorKind::Unsupported)? as usize;
        let mut buffer = vec![0; BATCH_PAGES * page_bytes];
        for mapping in &self.mappings {
            let pages = mapping.start / page_bytes as u64..mapping.end / page_bytes as u64;
            for first in pages.clone().step_by(BATCH_PAGES) {
                let count = BATCH_PAGES.min((pages.end - first) as usize);
                let mut address = first * page_bytes as u64;
                for run in self.private_pages(first, count).chunk_by(bool::eq) {
                    let data = &mut buffer[..run.len() * page_bytes];
                    if run[0] && self.memory.read_exact_at(data, address).is_ok() {
                        output(data)?;
                    }
                    address += data.len() as u64;
                }
            }
        }
        Ok(())
    }

    /// Returns for each page whether only this process has it. A page that is shared since a fork
    /// would otherwise be copied once for each process.
    fn private_pages(&self, first: u64, count: usize) -> Vec<bool> {
        let mut entries = vec![[0; ENTRY_BYTES]; count];
        // After the process has exited, no page is present.
        let _ = self.pagemap.read_exact_at(entries.as_flattened_mut(), first * ENTRY_BYTES as u64);
        let flags = |entry| u64::from_ne_bytes(entry) & (PRESENT | EXCLUSIVE | FILE_OR_SHARED);
        entries.into_iter().map(|entry| flags(entry) == PRESENT | EXCLUSIVE).collect()
    }
}

/// Returns the address ranges with anonymous memory, from `/proc/PID/smaps`.
fn anonymous_mappings(smaps: impl BufRead) -> io::Result<Vec<Range<u64>>> {
    let parse_range = |text: &str| {
        let (start, end) = text.split_once('-')?;
        Some(u64::from_str_radix(start, 16).ok()?..u64::from_str_radix(end, 16).ok()?)
    };
    let mut mappings = Vec::new();
    let mut current = 0..0;
    for line in smaps.split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        let mut fields = line.split_ascii_whitespace();
        let key = fields.next().unwrap_or_default();
        if let Some(range) = parse_range(key) {
            current = range;
        } else if key == "Anonymous:"
            && let Some(Ok(kib)) = fields.next().map(str::parse::<u64>)
            && kib * 1_024 > (current.end - current.start) / SPARSENESS_MAX
        {
            mappings.push(current.clone());
        }
    }
    Ok(mappings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mappings_without_anonymous_pages_and_huge_reservations_are_skipped() {
        let smaps = b"1000-3000 r-xp 0 fe:00 7 /bin/\xff a-b\nRss: 8 kB\nAnonymous: 0 kB\n\
            3000-9000 rw-p 0 00:00 0 [heap]\nAnonymous:   4 kB\nVmFlags: rd wr\n\
            10000-10000000000 rw-p 0 00:00 0\nAnonymous: 1024 kB\n\
            7f0000000000-7f0000002000 rw-p 0 00:00 0\nAnonymous: 8 kB\n";
        let expected = [0x3000..0x9000, 0x7f00_0000_0000..0x7f00_0000_2000];
        assert_eq!(anonymous_mappings(&smaps[..]).unwrap(), expected);
    }

    #[test]
    fn the_heap_of_a_process_is_copied_in_order_unless_it_has_left_the_container() {
        let heap: Vec<u8> = (1..=500_000_u32).flat_map(u32::to_ne_bytes).collect();
        let pid = std::process::id();
        let dir = tempfile::tempdir().unwrap();
        let listed_once = std::cell::Cell::new(vec![pid]);
        copy(|| listed_once.take(), &Ledger::default(), dir.path()).unwrap();
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);

        copy(|| vec![u32::MAX, pid], &Ledger::default(), dir.path()).unwrap();
        let copied = std::fs::read(dir.path().join(pid.to_string())).unwrap();
        assert!(copied.windows(heap.len()).any(|window| window == heap));
    }
}
