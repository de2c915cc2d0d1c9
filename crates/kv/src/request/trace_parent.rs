//! The `traceparent` header of W3C Trace Context.

/// The client's span that a request belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    /// The trace; never zero.
    pub trace_id: u128,
    /// The span; never zero.
    pub span_id: u64,
    /// True if the client records this trace.
    pub is_sampled: bool,
}

impl TraceParent {
    pub(crate) const HEADER: &str = "traceparent";

    /// Parses `VERSION-TRACE-SPAN-FLAGS`; `None` if it is malformed. Later versions may add fields.
    pub(crate) fn parse(header: &[u8]) -> Option<Self> {
        let mut fields = header.trim_ascii().split(|byte| *byte == b'-');
        let mut next = |digits: usize| hex(fields.next().filter(|field| field.len() == digits)?);
        let (version, trace_id, span_id, flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
        let is_known = match version {
            0 => fields.next().is_none(),
            _ => version != 0xFF,
        };
        let parent = Self { trace_id, span_id: span_id as u64, is_sampled: flags & 1 == 1 };
        (is_known && trace_id != 0 && span_id != 0).then_some(parent)
    }
}

/// Parses up to 32 lower-case hexadecimal digits.
fn hex(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0_u128, |number, byte| {
        let digit = char::from(*byte).to_digit(16).filter(|_| !byte.is_ascii_uppercase())?;
        Some((number << 4) | u128::from(digit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_well_formed_headers_are_accepted() {
        let parse = |form: &str| {
            let header = form.replace('T', &format!("{:032x}", u128::MAX));
            TraceParent::parse(header.replace('S', "00000000000000ab").as_bytes())
        };
        for (form, is_sampled) in
            [("00-T-S-01", true), (" 00-T-S-02", false), ("01-T-S-03-x", true)]
        {
            let expected = TraceParent { trace_id: u128::MAX, span_id: 0xAB, is_sampled };
            assert_eq!(parse(form), Some(expected), "{form}");
        }
        for form in [
            "",
            "00-T-S",
            "00-T-S-01-",
            "ff-T-S-01",
            "00-S-S-01",
            "00-T0-S-01",
            "00-T-S-0A",
            "00-T-S-+1",
            "00-T-S-é",
            "00-T-0000000000000000-01",
            "00-00000000000000000000000000000000-S-01",
        ] {
            assert_eq!(parse(form), None, "{form}");
        }
    }
}
