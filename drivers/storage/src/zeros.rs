//! Finds the parts of a disk that need not be written, because they have only zeros.

/// Data are compared with this: that is done a vector at a time, and a loop that may end at any byte is not.
static ZEROS: [u8; 4096] = [0; 4096];

/// Whether every byte is zero.
pub(crate) fn are_zeros(data: &[u8]) -> bool {
    data.chunks(ZEROS.len()).all(|part| *part == ZEROS[..part.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_byte_is_found_anywhere() {
        let mut data = vec![0; 2 * ZEROS.len() + 7];
        assert!(are_zeros(&data) && are_zeros(&[]));
        for at in 0..data.len() {
            data[at] = 1;
            assert!(!are_zeros(&data), "at {at}");
            data[at] = 0;
        }
    }
}
