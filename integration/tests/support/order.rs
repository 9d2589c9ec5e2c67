//! The checker of the order of zxids.

use quorate_integration::{
    history::{ClientId, Stamp},
    order::*,
};

fn operation(invoked: u64, returned: u64, zxid: u64, kind: Kind) -> Stamped {
    Stamped { client: ClientId(1), invoked: Stamp(invoked), returned: Stamp(returned), zxid, kind }
}

fn write(invoked: u64, returned: u64, zxid: u64) -> Stamped {
    operation(invoked, returned, zxid, Kind::Write)
}

#[test]
fn concurrent_writes_may_have_any_order() {
    check(&[write(0, 10, 2), write(5, 15, 1), write(16, 20, 3)]).unwrap();
}

#[test]
fn later_write_must_have_a_greater_zxid() {
    check(&[write(0, 10, 2), write(11, 15, 1)]).unwrap_err();
    check(&[write(0, 10, 5), write(2, 3, 4), write(11, 15, 3)]).unwrap_err();
}

#[test]
fn writes_must_have_distinct_zxids() {
    check(&[write(0, 10, 2), write(5, 15, 2)]).unwrap_err();
}

#[test]
fn read_must_not_return_a_write_invoked_later() {
    let read = operation(0, 4, 2, Kind::Read);

    check(&[write(5, 15, 2), read]).unwrap_err();
    check(&[write(4, 15, 2), read]).unwrap();
}
