//! Derives the quantities in the table from the raw results of a measurement.

use crate::footprint::Footprint;
use crate::scenario::{KEEPALIVE_RATE, Measured};

/// A quantity that is derived from the result of a scenario.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Quantity {
    /// Processor time of all nodes for each operation.
    CpuPerOperation,
    /// Bytes written to the disk for each operation.
    DiskPerOperation,
    /// Processor cores that all nodes use for keepalives. It is scaled to the intended rate, so
    /// that a system gains nothing by falling behind.
    KeepaliveCores,
    /// Resident memory of a node, on average.
    Memory,
    /// The time that half of the operations did not exceed.
    P50,
    P99,
    /// Operations per second.
    Rate,
    /// The time of the slowest operation.
    Worst,
    /// The median time of an operation that waits for one replicated write. The physical limit is
    /// shown beside it.
    WriteP50,
}

impl Quantity {
    /// Returns the unit of [`Quantity::of`].
    pub fn unit(self) -> &'static str {
        match self {
            Self::KeepaliveCores => "cores",
            Self::CpuPerOperation => "µs",
            Self::DiskPerOperation => "KB",
            Self::Memory => "MB",
            Self::P50 | Self::P99 | Self::Worst | Self::WriteP50 => "ms",
            Self::Rate => "/s",
        }
    }

    /// Returns the value of this quantity, if it was measured.
    pub fn of(self, measured: &Measured) -> Option<f64> {
        let Measured { times, seconds, cpu_seconds, resident_mb, disk_bytes } = measured;
        let quantile = |part: usize| times.get(times.len() * part / 100).copied();
        let count = times.len() as f64;
        Some(match self {
            Self::CpuPerOperation => cpu_seconds * 1e6 / count,
            Self::DiskPerOperation => disk_bytes / 1e3 / count,
            Self::KeepaliveCores => cpu_seconds / count * KEEPALIVE_RATE,
            Self::Memory => *resident_mb,
            Self::P50 | Self::WriteP50 => quantile(50)?,
            Self::P99 => quantile(99)?,
            Self::Rate => count / seconds,
            Self::Worst => *times.last()?,
        })
    }
}

/// A quantity that is derived from a footprint. Memory and disk space are those of one node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum StoreQuantity {
    Disk,
    IdleMemory,
    Memory,
    /// The memory above that of the idle node, as a multiple of the data that was written.
    MemoryPerData,
    QuietDisk,
    QuietDiskPerData,
    QuietMemory,
    QuietMemoryPerIdle,
    /// The time from the restart of all nodes until a write is acknowledged.
    Restart,
}

impl StoreQuantity {
    /// Returns the unit of [`StoreQuantity::of`].
    pub fn unit(self) -> &'static str {
        match self {
            Self::Disk | Self::IdleMemory | Self::Memory => "MB",
            Self::QuietDisk | Self::QuietMemory => "MB",
            Self::MemoryPerData | Self::QuietDiskPerData => "× data",
            Self::QuietMemoryPerIdle => "× idle",
            Self::Restart => "ms",
        }
    }

    /// Returns the value of this quantity, if it was measured.
    pub fn of(self, footprint: &Footprint) -> Option<f64> {
        let Footprint { data_mb, idle, written, quiet, restart } = footprint;
        let quiet = quiet.as_ref();
        Some(match self {
            Self::Disk => written.disk_mb,
            Self::IdleMemory => idle.memory_mb,
            Self::Memory => written.memory_mb,
            Self::MemoryPerData => (written.memory_mb - idle.memory_mb) / data_mb,
            Self::QuietDisk => quiet?.disk_mb,
            Self::QuietDiskPerData => quiet?.disk_mb / data_mb,
            Self::QuietMemory => quiet?.memory_mb,
            Self::QuietMemoryPerIdle => quiet?.memory_mb / idle.memory_mb,
            Self::Restart => restart.as_ref()?.as_secs_f64() * 1e3,
        })
    }
}
