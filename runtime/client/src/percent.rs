//! Percent-encoding undone: in a request's query, and in the password of a URL.

/// The bytes that a text stands for, and whether each `%` began an escape. One that does not stands
/// for itself.
pub fn decode(text: &str) -> (Vec<u8>, bool) {
    let (mut bytes, mut sound) = (Vec::with_capacity(text.len()), true);
    let mut rest = text.as_bytes();
    while let [first, tail @ ..] = rest {
        rest = tail;
        if *first != b'%' {
            bytes.push(*first);
            continue;
        }
        let digit = |place| char::from(*tail.get(place)?).to_digit(16);
        match (digit(0), digit(1)) {
            (Some(high), Some(low)) => {
                bytes.push((high * 16 + low) as u8);
                rest = &tail[2..];
            }
            (None, _) | (_, None) => {
                bytes.push(b'%');
                sound = false;
            }
        }
    }
    (bytes, sound)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percent_sign_without_two_digits_stands_for_itself() {
        assert_eq!(decode("a%2Fb%c3%a4"), ("a/bä".into(), true));
        for text in ["%", "50%", "%2", "%+1", "%zz"] {
            assert_eq!(decode(text), (text.into(), false));
        }
    }
}
