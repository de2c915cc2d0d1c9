//! Where an export goes: to stdout or a file, compressed or not.

use std::fs::File;
use std::io::{ErrorKind, Result, Write};
use std::path::{Path, PathBuf};

use flate2::write::GzEncoder;
use tempfile::NamedTempFile;

use crate::Compression;

pub(super) struct Destination {
    out: Box<dyn Write + Send>,
    compressor: Option<Compressor>,
    /// The file behind `out`, and the name that it gets once it is complete.
    pending: Option<(NamedTempFile, PathBuf)>,
}

/// Compresses into memory. An encoder that wrote to the output would end its stream when it is dropped, and so make a
/// failed export look complete.
enum Compressor {
    Gzip(Box<GzEncoder<Vec<u8>>>),
    Zstd(zstd::Encoder<'static, Vec<u8>>),
}

impl Destination {
    pub(super) fn open(path: Option<&Path>, compression: Option<Compression>) -> Result<Self> {
        let mut pending = None;
        let out: Box<dyn Write + Send> = match path {
            None => Box::new(std::io::stdout()),
            // A pipe or a device cannot be replaced.
            Some(path) if path.exists() && !path.is_file() => Box::new(File::create(path)?),
            Some(path) => {
                let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
                let directory = path.parent().unwrap_or(&path);
                let file = NamedTempFile::with_prefix_in("cribwork-export-", directory)?;
                let out = file.as_file().try_clone()?;
                pending = Some((file, path));
                Box::new(out)
            }
        };
        let compressor = match compression {
            None => None,
            Some(Compression::Gzip) => Some(Compressor::Gzip(Box::new(GzEncoder::new(
                Vec::new(),
                flate2::Compression::default(),
            )))),
            Some(Compression::Zstd) => {
                let mut encoder = zstd::Encoder::new(Vec::new(), zstd::DEFAULT_COMPRESSION_LEVEL)?;
                encoder.include_checksum(true)?;
                Some(Compressor::Zstd(encoder))
            }
        };
        Ok(Self { out, compressor, pending })
    }

    /// True if there is a temporary file, which is deleted unless the export finishes.
    pub(super) fn is_temporary(&self) -> bool {
        self.pending.is_some()
    }

    /// Completes the output. With `spares_longer`, it fails with `AlreadyExists` instead of replacing a longer file.
    pub(super) fn finish(mut self, spares_longer: bool) -> Result<()> {
        match self.compressor {
            Some(Compressor::Gzip(encoder)) => self.out.write_all(&encoder.finish()?)?,
            Some(Compressor::Zstd(encoder)) => self.out.write_all(&encoder.finish()?)?,
            None => {}
        }
        self.out.flush()?;
        if let Some((file, path)) = self.pending {
            let length = file.as_file().metadata()?.len();
            if spares_longer && path.metadata().is_ok_and(|old| old.len() > length) {
                return Err(ErrorKind::AlreadyExists.into());
            }
            file.as_file().sync_all()?;
            file.persist(path)?;
        }
        Ok(())
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        let (count, compressed) = match &mut self.compressor {
            None => return self.out.write(bytes),
            Some(Compressor::Gzip(encoder)) => (encoder.write(bytes)?, encoder.get_mut()),
            Some(Compressor::Zstd(encoder)) => (encoder.write(bytes)?, encoder.get_mut()),
        };
        self.out.write_all(compressed)?;
        compressed.clear();
        Ok(count)
    }

    fn flush(&mut self) -> Result<()> {
        self.out.flush()
    }
}
