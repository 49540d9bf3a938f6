//! Protobuf's wire format, without a schema.

use prost::encoding::decode_varint;

use super::Error;

/// The value of one field.
#[derive(Debug, Clone, Copy)]
pub(super) enum Wire<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
    Double(f64),
    /// Four bytes, which no known field has.
    Fixed,
}

impl<'a> Wire<'a> {
    pub(super) fn int(self) -> Result<i64, Error> {
        let Self::Varint(number) = self else { return Err(Error::Malformed) };
        Ok(number.cast_signed())
    }

    pub(super) fn bytes(self) -> Result<&'a [u8], Error> {
        let Self::Bytes(bytes) = self else { return Err(Error::Malformed) };
        Ok(bytes)
    }

    pub(super) fn text(self) -> Result<&'a str, Error> {
        str::from_utf8(self.bytes()?).map_err(|_| Error::Malformed)
    }
}

/// An iterator over the fields of a message and their numbers. It ends after an error.
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Fields<'a> {
    fn read(&mut self) -> Option<(u64, Wire<'a>)> {
        let tag = decode_varint(&mut self.0).ok()?;
        let wire = match tag & 7 {
            0 => Wire::Varint(decode_varint(&mut self.0).ok()?),
            1 => Wire::Double(f64::from_le_bytes(self.0.split_off(..8)?.try_into().ok()?)),
            2 => {
                let length = usize::try_from(decode_varint(&mut self.0).ok()?).ok()?;
                Wire::Bytes(self.0.split_off(..length)?)
            }
            5 => self.0.split_off(..4).map(|_| Wire::Fixed)?,
            _ => return None,
        };
        Some((tag >> 3, wire))
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Result<(u64, Wire<'a>), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        Some(self.read().ok_or_else(|| {
            self.0 = &[];
            Error::Malformed
        }))
    }
}

/// Returns the last value of a field.
fn find(message: &[u8], number: u64) -> Result<Option<Wire<'_>>, Error> {
    Fields(message).try_fold(None, |found, read| {
        read.map(|(field_number, wire)| if field_number == number { Some(wire) } else { found })
    })
}

/// Returns an integer field, or 0 if it is absent.
pub(super) fn int(message: &[u8], number: u64) -> Result<i64, Error> {
    find(message, number)?.map_or(Ok(0), Wire::int)
}

/// Returns a bytes field, which is empty if it is absent.
pub(super) fn bytes(message: &[u8], number: u64) -> Result<&[u8], Error> {
    find(message, number)?.map_or(Ok(&[][..]), Wire::bytes)
}

/// Returns a string field, which is empty if it is absent.
pub(super) fn text(message: &[u8], number: u64) -> Result<&str, Error> {
    Wire::Bytes(bytes(message, number)?).text()
}
