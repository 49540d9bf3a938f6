//! Reads the unwind tables and function names of the executable and its shared libraries.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    ops::Range,
    path::Path,
};

use framehop::ModuleSectionInfo;
use memmap2::{Mmap, MmapOptions};
use object::{Endianness, Object, ObjectSection, ObjectSymbol, SymbolKind, read::elf::ElfFile64};

/// Refers to the running binary, even after an upgrade has replaced its file.
const EXECUTABLE: &str = "/proc/self/exe";

type Elf<'a> = ElfFile64<'a, Endianness>;

/// An executable memory mapping.
pub(crate) struct Module {
    pub(crate) addresses: Range<u64>,
    pub(crate) file_offset: u64,
    pub(crate) path: String,
    is_main: bool,
}

/// Lists the modules of this process. The executable is first, as pprof expects.
pub(crate) fn loaded_modules() -> io::Result<Vec<Module>> {
    let executable = fs::read_link(EXECUTABLE)?;
    let maps = fs::read("/proc/self/maps")?;
    let mut modules: Vec<_> = String::from_utf8_lossy(&maps)
        .lines()
        .filter_map(|line| Module::parse(line, &executable.to_string_lossy()))
        .collect();
    modules.sort_by_key(|module| !module.is_main);
    Ok(modules)
}

impl Module {
    fn parse(line: &str, executable: &str) -> Option<Self> {
        let fields: Vec<_> = line.splitn(6, ' ').collect();
        let [range, permissions, offset, _device, _inode, path] = fields[..] else { return None };
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let (start, end) = range.split_once('-')?;
        let path = path.trim_start();
        permissions.contains('x').then_some(Self {
            addresses: hex(start)?..hex(end)?,
            file_offset: hex(offset)?,
            path: path.to_owned(),
            is_main: path == executable,
        })
    }

    /// Maps the file, because glibc would retain a large buffer after the profile. The vDSO and
    /// deleted libraries have no file.
    #[allow(unsafe_code, reason = "a mapped file must not change")]
    fn map(&self, options: &MmapOptions) -> Option<Mmap> {
        let path = Path::new(if self.is_main { EXECUTABLE } else { &self.path });
        if !path.is_absolute() {
            return None;
        }
        let file = File::open(path).ok()?;
        // SAFETY: the process executes this file, so it already depends on it not changing.
        unsafe { options.map(&file) }.ok()
    }

    /// Calls `read` with the ELF file and its load bias.
    fn with_elf<T>(&self, read: impl FnOnce(&Elf<'_>, u64) -> Option<T>) -> Option<T> {
        let file = self.map(&MmapOptions::new())?;
        let elf = Elf::parse(&file[..]).ok()?;
        let text = elf.section_by_name(".text")?;
        let text_start =
            self.addresses.start + text.file_range()?.0.checked_sub(self.file_offset)?;
        read(&elf, text_start.checked_sub(text.address())?)
    }

    pub(crate) fn unwind_table(&self) -> Option<framehop::Module<Mmap>> {
        self.with_elf(|elf, bias| {
            let sections = Sections { module: self, elf };
            Some(framehop::Module::new(self.path.clone(), self.addresses.clone(), bias, sections))
        })
    }

    /// Returns the GNU build id in hex.
    pub(crate) fn build_id(&self) -> Option<String> {
        self.with_elf(|elf, _| {
            Some(elf.build_id().ok()??.iter().map(|byte| format!("{byte:02x}")).collect())
        })
    }

    /// Returns the demangled name for each address that is in a function of this module.
    pub(crate) fn function_names(
        &self,
        addresses: &BTreeSet<u64>,
    ) -> Option<BTreeMap<u64, String>> {
        self.with_elf(|elf, bias| {
            let mut names = BTreeMap::new();
            let symbols = elf.dynamic_symbols().chain(elf.symbols());
            for symbol in symbols.filter(|symbol| symbol.kind() == SymbolKind::Text) {
                let start = bias.saturating_add(symbol.address());
                for address in addresses.range(start..start.saturating_add(symbol.size())) {
                    if let Ok(name) = symbol.name() {
                        names.insert(*address, format!("{:#}", rustc_demangle::demangle(name)));
                    }
                }
            }
            Some(names)
        })
    }
}

/// Gives the unwinder the sections that it asks for.
struct Sections<'a, 'data> {
    module: &'a Module,
    elf: &'a Elf<'data>,
}

impl ModuleSectionInfo<Mmap> for Sections<'_, '_> {
    fn base_svma(&self) -> u64 {
        0
    }

    fn section_svma_range(&mut self, name: &[u8]) -> Option<Range<u64>> {
        let section = self.elf.section_by_name_bytes(name)?;
        Some(section.address()..section.address() + section.size())
    }

    fn section_data(&mut self, name: &[u8]) -> Option<Mmap> {
        let (offset, size) = self.elf.section_by_name_bytes(name)?.file_range()?;
        self.module.map(MmapOptions::new().offset(offset).len(usize::try_from(size).ok()?))
    }
}
