//! Gives damaged bytes to every decoder, as from a peer or from the disk. A decoder must refuse
//! them or return a value of limited size, and must never panic. `bytes_test.rs` tests the rules of
//! each format.

use std::fmt::Debug;

use bytes::{Bytes, BytesMut};
use quorumd_base::{Rng, WallMillis, limits};
use quorumd_testkit::fuzz::{mutate, run_cases};

use super::codec::BYTES;
use super::frame::write_frame;
use super::samples_test as samples;
use super::seal::checksum;
use super::{
    FrameDecoder, WireError, decode_command, decode_entry_batch, decode_genesis, decode_hard_state,
    decode_hello, decode_hello_answer, decode_membership, decode_row, decode_row_key,
    decode_stamped, encode_command, encode_entry_batch, encode_frame, encode_genesis,
    encode_hard_state, encode_hello, encode_hello_answer, encode_membership, encode_row,
    encode_row_key, stamp_command,
};

/// A decoded value, printed with `Debug`, is at most this many times as long as its bytes. The
/// largest factor measured was 30.
const GROWTH_MAX: usize = 150;

/// Returns one encoded value of each kind.
fn encode_samples(rng: &mut Rng) -> Vec<Vec<u8>> {
    let command = encode_command(&samples::command(rng));
    let stamped = stamp_command(WallMillis(rng.below(1 << 40)), &command);
    let (key, row) = {
        let kind = rng.below(20);
        samples::row(rng, kind)
    };
    let key = encode_row_key(&key);
    let row = encode_row(&key, &row);
    vec![
        command.to_vec(),
        stamped.to_vec(),
        {
            let count = rng.between(1, 8);
            encode_entry_batch(&samples::entries(rng, 7, count, 1))
        },
        encode_hard_state(&samples::hard_state(rng)),
        encode_membership(&samples::membership(rng)),
        encode_genesis(&samples::genesis(rng)),
        encode_hello(&samples::hello(rng)).to_vec(),
        encode_hello_answer(&samples::hello_answer(rng)).to_vec(),
        encode_frame(&samples::peer_message(rng)).to_vec(),
        encode_frame(&samples::peer_message(rng)).to_vec(),
        key,
        row,
    ]
}

/// Returns true if the bytes were decoded. Panics if the value is much larger than the bytes.
fn bounded<T: Debug>(bytes: &[u8], decoded: &Result<T, WireError>) -> bool {
    let Ok(value) = decoded else { return false };
    let size = format!("{value:?}").len();
    let most = 2_000 + GROWTH_MAX * bytes.len();
    assert!(size <= most, "{} bytes became {size}: {value:?}", bytes.len());
    true
}

/// Also panics if the value has another encoding: two members could then read the same entry, but
/// write different files.
fn exact<T: Debug, B: AsRef<[u8]>>(
    bytes: &[u8],
    decoded: Result<T, WireError>,
    encode: impl Fn(&T) -> B,
) -> bool {
    if let Ok(value) = &decoded {
        assert_eq!(encode(value).as_ref(), bytes, "{value:?} has two encodings");
    }
    bounded(bytes, &decoded)
}

/// Decodes `bytes` with every decoder, and returns how many values were decoded.
fn decode_all(bytes: &[u8]) -> u32 {
    let shared = Bytes::copy_from_slice(bytes);
    let key = &bytes[..bytes.len().min(9)];
    let taken = [
        exact(bytes, decode_command(&shared), encode_command),
        exact(bytes, decode_stamped(&shared), |(wall, command)| {
            stamp_command(*wall, &encode_command(command))
        }),
        exact(bytes, decode_entry_batch(bytes), |entries| encode_entry_batch(entries)),
        exact(bytes, decode_hard_state(bytes), encode_hard_state),
        exact(bytes, decode_membership(bytes), encode_membership),
        exact(bytes, decode_genesis(bytes), encode_genesis),
        exact(bytes, decode_row_key(bytes), encode_row_key),
        exact(bytes, decode_row(key, bytes), |(_, row)| encode_row(key, row)),
        bounded(bytes, &decode_hello(bytes)),
        bounded(bytes, &decode_hello_answer(bytes)),
    ];
    let (mut buffer, mut decoder) = (BytesMut::from(bytes), FrameDecoder::new());
    let mut messages = 0;
    loop {
        let before = buffer.clone();
        let Some(message) = decoder.next(&mut buffer) else { break };
        if !exact(&before[..before.len() - buffer.len()], message, encode_frame) {
            break;
        }
        messages += 1;
    }
    messages + taken.iter().map(|taken| u32::from(*taken)).sum::<u32>()
}

/// Corrects lengths and checksums and calls [`decode_all`], so that decoders read the content: as a
/// frame, as a sealed value, and as the value of `key`.
fn decode_all_resealed(bytes: &[u8], key: &[u8]) -> u32 {
    let mut taken = 0;
    if bytes.len() > 9 {
        let mut frame = bytes.to_vec();
        frame[..4].copy_from_slice(&((bytes.len() - 9) as u32).to_le_bytes());
        let sum = checksum(&[&bytes[4..5], &bytes[9..]]);
        frame[5..9].copy_from_slice(&sum.to_le_bytes());
        taken += decode_all(&frame);
    }
    if bytes.len() > 5 {
        for context in [&[][..], key] {
            let mut sealed = bytes.to_vec();
            let sum = checksum(&[context, &bytes[..1], &bytes[5..]]);
            sealed[1..5].copy_from_slice(&sum.to_le_bytes());
            let row = exact(&sealed, decode_row(key, &sealed), |(_, row)| encode_row(key, row));
            taken += decode_all(&sealed) + u32::from(row);
        }
    }
    taken
}

#[test]
fn damaged_bytes_are_refused_or_stay_small() {
    let (mut cases, mut taken) = (0_u64, 0_u64);
    run_cases("wire", 400, |rng| {
        let all = encode_samples(rng);
        let key = all[all.len() - 2].clone();
        for sample in &all {
            let mut bytes = sample.clone();
            let other = &all[rng.below(all.len() as u64) as usize];
            mutate(rng, &mut bytes, other);
            let seen = decode_all(&bytes) + decode_all_resealed(&bytes, &key);
            cases += 1;
            taken += u64::from(seen > 0);
        }
    });
    eprintln!("wire: {cases} damaged samples, {taken} of them were decoded");
    assert!(taken > cases / 50, "only {taken} of {cases} damaged samples were decoded");
}

/// Cuts each sample at every byte.
#[test]
fn truncated_bytes_are_refused_or_exact() {
    let all = encode_samples(&mut Rng::new(2));
    for sample in &all {
        for length in 0..sample.len() {
            decode_all(&sample[..length]);
            decode_all_resealed(&sample[..length], &all[all.len() - 2]);
        }
    }
}

/// Writes lengths beyond the end of the data at every position of each sample.
#[test]
fn lengths_beyond_the_data_are_refused() {
    let rng = &mut Rng::new(1);
    for sample in encode_samples(rng) {
        for place in 0..sample.len() {
            for lie in [&[0xff, 0xff, 0xff, 0xff, 0x0f][..], &[0xff; 10], &[0x80; 12]] {
                let mut bytes = sample.clone();
                bytes.splice(place..=place, lie.iter().copied());
                decode_all(&bytes);
                decode_all_resealed(&bytes, &[3]);
            }
        }
    }
}

/// Fills a large frame with empty fields, which take little room in the frame and much in memory.
/// Tests several field numbers with which a message can begin.
#[test]
fn frames_full_of_empty_fields_are_refused() {
    // Kinds that are in use, and some that are not.
    for kind in 0x10..=0x3f_u8 {
        for field in [1, 2, 3, 4, 6, 11] {
            let content = [(field << 3) | 2, 0].repeat((limits::FRAME_BYTES_MAX / 8 - 20) / 2);
            let mut plain = BytesMut::new();
            write_frame(kind, &mut plain, |out| out.bytes(&content));
            let mut nested = BytesMut::new();
            write_frame(kind, &mut nested, |out| out.field(4, BYTES, |out| out.bytes(&content)));
            for mut buffer in [plain, nested] {
                let decoded = FrameDecoder::new().next(&mut buffer).expect("the frame is complete");
                assert!(decoded.is_err(), "kind {kind:#x}, field {field}: {decoded:?}");
            }
        }
    }
}
