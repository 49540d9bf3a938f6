//! Watches a directory with inotify.

use std::{
    collections::HashMap,
    ffi::OsStr,
    fs, io,
    mem::MaybeUninit,
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags},
    io::Errno,
};

use crate::{
    info,
    messages::{Body, Event, EventType, Responder},
    operations::{ENTRIES_MAX, is_inaccessible},
    path_to_string,
    users::Users,
    write::Temporary,
};

const EVENTS: WatchFlags = WatchFlags::CREATE
    .union(WatchFlags::MODIFY)
    .union(WatchFlags::ATTRIB)
    .union(WatchFlags::DELETE)
    .union(WatchFlags::MOVE)
    .union(WatchFlags::MOVE_SELF)
    .union(WatchFlags::EXCL_UNLINK)
    .union(WatchFlags::ONLYDIR);

struct Watch<'a> {
    inotify: &'a OwnedFd,
    root: &'a Path,
    recursive: bool,
    /// Relative paths, by watch descriptor.
    directories: HashMap<i32, PathBuf>,
    /// The inotify cookie of the latest rename of a temporary file.
    write_cookie: Option<u32>,
}

/// Sends events until `input` is closed or the directory is deleted or moved.
pub(crate) fn run(
    root: &Path,
    recursive: bool,
    users: &Users,
    input: impl AsFd,
    out: &mut Responder<'_>,
) -> io::Result<()> {
    let inotify = &inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    let mut watch =
        Watch { inotify, root, recursive, directories: HashMap::new(), write_cookie: None };
    watch.add_tree(Path::new(""), &mut |_| Ok(()))?;
    out.send(Body::Info(info::stat(root, users)?))?;
    let mut buffer = vec![MaybeUninit::uninit(); 64 * 1024];
    let mut events = inotify::Reader::new(inotify, &mut buffer);
    loop {
        match events.next() {
            Ok(event) => watch.handle(&event, out)?,
            Err(Errno::AGAIN | Errno::INTR) => {
                out.flush()?;
                let mut poll_fds =
                    [PollFd::new(&input, PollFlags::IN), PollFd::new(inotify, PollFlags::IN)];
                rustix::io::retry_on_intr(|| poll(&mut poll_fds, None))?;
                if !poll_fds[0].revents().is_empty() {
                    return Ok(());
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
}

impl Watch<'_> {
    fn handle(&mut self, event: &inotify::Event<'_>, out: &mut Responder<'_>) -> io::Result<()> {
        let flags = event.events();
        let mut send = |path: &Path, kind: EventType| {
            out.send(Body::Event(Event { path: path_to_string(path), r#type: kind as i32 }))
        };
        if flags.contains(ReadFlags::QUEUE_OVERFLOW) {
            // New directories may be among the lost events.
            self.add_tree(Path::new(""), &mut |_| Ok(()))?;
            return send(Path::new(""), EventType::Overflow);
        }
        let Some(directory) = self.directories.get(&event.wd()) else { return Ok(()) };
        let Some(name) = event.file_name().map(|name| OsStr::from_bytes(name.to_bytes())) else {
            let is_gone = flags.intersects(ReadFlags::IGNORED | ReadFlags::MOVE_SELF);
            if is_gone && directory.as_os_str().is_empty() {
                return Err(Errno::NOENT.into());
            }
            if flags.contains(ReadFlags::IGNORED) {
                self.directories.remove(&event.wd());
            }
            return Ok(());
        };
        if Temporary::is_name(name) {
            if flags.contains(ReadFlags::MOVED_FROM) {
                self.write_cookie = Some(event.cookie());
            }
            return Ok(());
        }
        let path = directory.join(name);
        let is_directory = flags.contains(ReadFlags::ISDIR);
        if flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO) {
            send(&path, EventType::Create)?;
            if is_directory && self.recursive {
                // Entries created before the watch was added produce no events, so report them
                // here.
                self.add_tree(&path, &mut |found| send(found, EventType::Create))?;
            } else if !is_directory && self.write_cookie == Some(event.cookie()) {
                send(&path, EventType::Write)?;
            }
            Ok(())
        } else if flags.contains(ReadFlags::MOVED_FROM) {
            if is_directory {
                for (descriptor, _) in
                    self.directories.extract_if(|_, watched| watched.starts_with(&path))
                {
                    let _ = inotify::remove_watch(self.inotify, descriptor);
                }
            }
            send(&path, EventType::Rename)
        } else if flags.contains(ReadFlags::DELETE) {
            send(&path, EventType::Remove)
        } else if flags.contains(ReadFlags::MODIFY) {
            send(&path, EventType::Write)
        } else {
            send(&path, EventType::Chmod)
        }
    }

    /// Watches a directory and, if the watch is recursive, those below it, whose entries it reports to `on_entry`.
    fn add_tree(
        &mut self,
        top: &Path,
        on_entry: &mut dyn FnMut(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut pending = vec![top.to_owned()];
        while let Some(directory) = pending.pop() {
            let is_root = directory.as_os_str().is_empty();
            let entries = match self.add(&directory, is_root) {
                Err(error) if !is_root && is_inaccessible(&error) => continue,
                entries => entries?,
            };
            for entry in entries.flatten().take_while(|_| self.recursive) {
                if Temporary::is_name(&entry.file_name()) {
                    continue;
                }
                let path = directory.join(entry.file_name());
                on_entry(&path)?;
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    pending.push(path);
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, directory: &Path, is_root: bool) -> io::Result<fs::ReadDir> {
        let too_many = || io::Error::other("too many directories; watch a subdirectory instead");
        if self.directories.len() >= ENTRIES_MAX {
            return Err(too_many());
        }
        let path = self.root.join(directory);
        let flags = if is_root { EVENTS } else { EVENTS | WatchFlags::DONT_FOLLOW };
        let descriptor = inotify::add_watch(self.inotify, &path, flags)
            .map_err(|error| if error == Errno::NOSPC { too_many() } else { error.into() })?;
        self.directories.insert(descriptor, directory.to_owned());
        fs::read_dir(path)
    }
}
