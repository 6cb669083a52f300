//! Simulates a disk with one file. After a crash, only some of the unsynced writes are there.
//!
//! The tests decide when the disk crashes, fails or is full.
//!
//! A write changes the live image and is remembered. `sync_data` makes all earlier writes durable.
//! A crash returns the durable image with any subset of the remembered writes on top, each possibly
//! torn between sectors of 512 bytes. Like a real disk with a cache, it keeps no order of writes
//! without a sync. A crash can also garble a whole page of 4 KiB that one of these writes touches,
//! including the bytes that the write does not change, as on a disk with sectors of that size.
//!
//! A killed process loses nothing: the next process reads the unsynced writes from the page cache,
//! and a later crash can still lose them.

use std::io::{Error, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorumd_base::Rng;
use redb::StorageBackend;

const SECTOR_BYTES: usize = 512;

/// A disk with one file. Clones are the same disk.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    inner: Arc<Mutex<Inner>>,
}

/// Numbers of operations so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub reads: u64,
    pub writes: u64,
    /// Pages of 4 KiB that all writes have touched.
    pub pages_written: u64,
    pub syncs: u64,
    /// Changes of the file's length.
    pub resizes: u64,
}

/// The content of a file in pages. Images share equal pages, because each crash and each sync
/// copies an image.
#[derive(Clone, Debug, Default)]
struct Image {
    length: usize,
    pages: Vec<Arc<Page>>,
}

const PAGE_BYTES: usize = 4096;

type Page = [u8; PAGE_BYTES];

#[derive(Debug, Default)]
struct Inner {
    live: Image,
    durable: Image,
    unsynced: Vec<Change>,
    /// The positions in `unsynced` of the changes that failed. They are not in the live image, but
    /// may become durable.
    failed: Vec<usize>,
    counters: Counters,
    /// Number of writes, syncs and resizes.
    changes: u64,
    fault: Fault,
    full: bool,
    /// The number of the change from which on the disk is full.
    full_from: Option<u64>,
}

#[derive(Clone, Debug)]
enum Change {
    Write { offset: usize, data: Vec<u8> },
    Resize(usize),
}

#[derive(Clone, Copy, Debug, Default)]
enum Fault {
    #[default]
    None,
    /// The change with this number fails once.
    FailOnce(u64),
    /// The power fails: the change with this number and all later ones fail.
    PowerOff(u64),
    Off,
}

impl Disk {
    /// Creates an empty file.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a file with this content, all of it durable.
    pub fn with_content(content: Vec<u8>) -> Self {
        let mut image = Image::default();
        image.write(0, &content);
        Self::with_image(image)
    }

    fn with_image(image: Image) -> Self {
        let inner = Inner { live: image.clone(), durable: image, ..Inner::default() };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    /// Returns the content as a running process reads it.
    pub fn content(&self) -> Vec<u8> {
        let inner = self.lock();
        let mut content = vec![0; inner.live.length];
        inner.live.read(0, &mut content);
        content
    }

    /// Returns the length as a running process sees it, in bytes.
    pub fn length(&self) -> usize {
        self.lock().live.length
    }

    /// Returns true if all changes are durable.
    pub fn is_synced(&self) -> bool {
        self.lock().unsynced.is_empty()
    }

    /// Returns the numbers of operations so far.
    pub fn counters(&self) -> Counters {
        self.lock().counters
    }

    /// Returns the number of writes, syncs and resizes so far. The disk can fail at each of them.
    pub fn changes(&self) -> u64 {
        self.lock().changes
    }

    /// Makes the `nth` write, sync or resize from now on fail once. Zero is the next one.
    pub fn fail_after(&self, nth: u64) {
        let mut inner = self.lock();
        inner.fault = Fault::FailOnce(inner.changes + nth);
    }

    /// Cuts the power at the `nth` write, sync or resize from now on. This change and all later
    /// ones fail. Zero is the next one.
    pub fn power_off_after(&self, nth: u64) {
        let mut inner = self.lock();
        inner.fault = Fault::PowerOff(inner.changes + nth);
    }

    /// Cancels a planned fault that has not happened yet.
    pub fn sound(&self) {
        let mut inner = self.lock();
        if !matches!(inner.fault, Fault::Off) {
            inner.fault = Fault::None;
        }
    }

    /// Returns true if a planned fault has happened.
    pub fn has_failed(&self) -> bool {
        let inner = self.lock();
        match inner.fault {
            Fault::None => false,
            Fault::FailOnce(at) | Fault::PowerOff(at) => inner.changes > at,
            Fault::Off => true,
        }
    }

    /// Fills the disk or frees space. On a full disk every write and every growth fails with
    /// `StorageFull`.
    pub fn set_full(&self, full: bool) {
        let mut inner = self.lock();
        inner.full = full;
        inner.full_from = None;
    }

    /// Fills the disk just before the `nth` write, sync or resize from now on. It stays full until
    /// [`Disk::set_full`] is called. Zero is the next one.
    pub fn full_after(&self, nth: u64) {
        let mut inner = self.lock();
        inner.full_from = Some(inner.changes + nth);
    }

    /// Changes a byte of the live and of the durable image, like bit rot under a running process.
    pub fn rot(&self, place: usize, mask: u8) {
        let inner = &mut *self.lock();
        for image in [&mut inner.live, &mut inner.durable] {
            Arc::make_mut(&mut image.pages[place / PAGE_BYTES])[place % PAGE_BYTES] ^= mask;
        }
    }

    /// Cuts the power now and returns the disk that a later start finds. This disk fails from now
    /// on.
    pub fn crash(&self, rng: &mut Rng) -> Disk {
        let mut inner = self.lock();
        inner.fault = Fault::Off;
        let mut image = inner.durable.clone();
        // Keeps the first writes, all but one, only one, all, or a random subset.
        let style = rng.below(5);
        let odd = rng.below(inner.unsynced.len().max(1) as u64) as usize;
        let garbles = rng.chance(1, 2);
        for (number, change) in inner.unsynced.iter().enumerate() {
            let keep = match style {
                0 => number < odd,
                1 => number != odd,
                2 => number == odd,
                3 => true,
                _ => rng.chance(1, 2),
            };
            match change {
                Change::Resize(length) if keep => image.resize(*length),
                Change::Write { offset, data } if keep => {
                    let torn = style != 3 && rng.chance(1, 4);
                    write_sectors(&mut image, *offset, data, |_| !torn || rng.chance(1, 2));
                }
                Change::Resize(_) | Change::Write { .. } => {}
            }
            if let Change::Write { offset, data } = change
                && garbles
                && rng.chance(1, 2)
            {
                image.garble(offset + rng.below(data.len() as u64) as usize, rng);
            }
        }
        Self::with_image(image)
    }

    /// Returns a disk for each page that an unsynced write touches. It has all unsynced changes,
    /// and garbage in this page.
    pub fn garbled_images(&self) -> Vec<Disk> {
        let inner = self.lock();
        let (mut image, mut pages) = (inner.durable.clone(), Vec::new());
        for change in &inner.unsynced {
            match change {
                Change::Resize(length) => image.resize(*length),
                Change::Write { offset, data } => {
                    image.write(*offset, data);
                    pages.extend(Image::parts(*offset, data.len()).map(|(page, ..)| page));
                }
            }
        }
        let rng = &mut Rng::new(inner.changes);
        let garbled = pages.into_iter().map(|page| {
            let mut image = image.clone();
            image.garble(page * PAGE_BYTES, rng);
            Self::with_image(image)
        });
        garbled.collect()
    }

    /// Kills the process now and returns the disk that the next process finds, on which the
    /// unsynced changes are still not durable. This disk fails from now on.
    pub fn kill(&self) -> Disk {
        let mut inner = self.lock();
        inner.fault = Fault::Off;
        let changes = inner.unsynced.iter().enumerate();
        let made = changes.filter(|(number, _)| !inner.failed.contains(number));
        let next = Inner {
            live: inner.live.clone(),
            durable: inner.durable.clone(),
            unsynced: made.map(|(_, change)| change.clone()).collect(),
            ..Inner::default()
        };
        Self { inner: Arc::new(Mutex::new(next)) }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes the sectors of `data` for which `keep` returns true.
fn write_sectors(
    image: &mut Image,
    offset: usize,
    data: &[u8],
    mut keep: impl FnMut(usize) -> bool,
) {
    let mut done = 0;
    while done < data.len() {
        let place = offset + done;
        let length = (SECTOR_BYTES - place % SECTOR_BYTES).min(data.len() - done);
        if keep(place / SECTOR_BYTES) {
            image.write(place, &data[done..done + length]);
        }
        done += length;
    }
}

impl Image {
    fn resize(&mut self, length: usize) {
        self.pages.resize_with(length.div_ceil(PAGE_BYTES), || Arc::new([0; PAGE_BYTES]));
        if length < self.length
            && let Some(last) = self.pages.last_mut()
            && !length.is_multiple_of(PAGE_BYTES)
        {
            // The truncated bytes must be zero if the file grows again.
            Arc::make_mut(last)[length % PAGE_BYTES..].fill(0);
        }
        self.length = length;
    }

    /// Replaces the page that contains `place` with zeros, ones or random bytes.
    fn garble(&mut self, place: usize, rng: &mut Rng) {
        let start = place - place % PAGE_BYTES;
        let mut page = vec![0; self.length.saturating_sub(start).min(PAGE_BYTES)];
        match rng.below(3) {
            0 => {}
            1 => page.fill(0xff),
            _ => page.fill_with(|| rng.next_u64() as u8),
        }
        if !page.is_empty() {
            self.write(start, &page);
        }
    }

    /// Splits `offset..offset + length` at the pages. Returns the page, the position in it and the
    /// length of each part.
    fn parts(offset: usize, length: usize) -> impl Iterator<Item = (usize, usize, usize)> {
        let mut done = 0;
        std::iter::from_fn(move || {
            let place = offset + done;
            let part = (PAGE_BYTES - place % PAGE_BYTES).min(length - done);
            done += part;
            (part > 0).then_some((place / PAGE_BYTES, place % PAGE_BYTES, part))
        })
    }

    fn read(&self, offset: usize, mut out: &mut [u8]) {
        for (page, place, length) in Self::parts(offset, out.len()) {
            let (part, rest) = out.split_at_mut(length);
            part.copy_from_slice(&self.pages[page][place..place + length]);
            out = rest;
        }
    }

    /// Shares the pages of this range with `from`, which contains all changes of them.
    fn share(&mut self, from: &Image, offset: usize, length: usize) {
        if self.length < offset + length {
            self.resize(offset + length);
        }
        for (page, ..) in Self::parts(offset, length) {
            if let Some(shared) = from.pages.get(page) {
                self.pages[page] = Arc::clone(shared);
            }
        }
    }

    fn write(&mut self, offset: usize, mut data: &[u8]) {
        if self.length < offset + data.len() {
            self.resize(offset + data.len());
        }
        for (page, place, length) in Self::parts(offset, data.len()) {
            let (part, rest) = data.split_at(length);
            let page = &mut self.pages[page];
            match <&Page>::try_from(part) {
                Ok(whole) => *page = Arc::new(*whole),
                Err(_) => Arc::make_mut(page)[place..place + length].copy_from_slice(part),
            }
            data = rest;
        }
    }
}

impl Inner {
    /// Remembers a change until the next sync, and returns its result.
    fn remember(&mut self, change: Change, result: Result<(), Error>) -> Result<(), Error> {
        if result.is_err() {
            self.failed.push(self.unsynced.len());
        }
        self.unsynced.push(change);
        result
    }

    /// Counts a change. Returns an error if the change fails.
    fn change(&mut self) -> Result<(), Error> {
        let number = self.changes;
        self.changes += 1;
        self.full |= self.full_from.is_some_and(|from| number >= from);
        match self.fault {
            Fault::FailOnce(at) if number == at => Err(Error::other("the simulated disk fails")),
            Fault::PowerOff(at) if number >= at => Err(power_is_off()),
            Fault::Off => Err(power_is_off()),
            Fault::None | Fault::FailOnce(_) | Fault::PowerOff(_) => Ok(()),
        }
    }
}

fn power_is_off() -> Error {
    Error::other("the simulated power is off")
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, Error> {
        Ok(self.lock().live.length as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), Error> {
        let mut inner = self.lock();
        inner.counters.reads += 1;
        if matches!(inner.fault, Fault::Off) {
            return Err(power_is_off());
        }
        let offset = offset as usize;
        let end = offset.saturating_add(out.len());
        if end > inner.live.length {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        inner.live.read(offset, out);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), Error> {
        let mut inner = self.lock();
        let length = len as usize;
        let failed = inner.change();
        if failed.is_ok() && inner.full && length > inner.live.length {
            return Err(ErrorKind::StorageFull.into());
        }
        inner.remember(Change::Resize(length), failed)?;
        inner.counters.resizes += 1;
        inner.live.resize(length);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), Error> {
        let mut guard = self.lock();
        let inner = &mut *guard;
        inner.change()?;
        inner.counters.syncs += 1;
        let changes = std::mem::take(&mut inner.unsynced);
        let has_failed = !std::mem::take(&mut inner.failed).is_empty();
        for change in &changes {
            match change {
                Change::Resize(length) => inner.durable.resize(*length),
                Change::Write { offset, data } if has_failed => inner.durable.write(*offset, data),
                Change::Write { offset, data } => {
                    inner.durable.share(&inner.live, *offset, data.len());
                }
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), Error> {
        let mut inner = self.lock();
        let offset = offset as usize;
        let failed = inner.change();
        if failed.is_ok() && inner.full {
            return Err(ErrorKind::StorageFull.into());
        }
        // If the power fails during a write, a part of it may reach the disk.
        inner.remember(Change::Write { offset, data: data.to_vec() }, failed)?;
        inner.counters.writes += 1;
        inner.counters.pages_written += Image::parts(offset, data.len()).count() as u64;
        inner.live.write(offset, data);
        Ok(())
    }
}
