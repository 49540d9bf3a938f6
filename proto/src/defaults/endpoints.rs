//! The defaults of Endpoints and EndpointSlices.

use super::set_if_empty;
use crate::v1::{EndpointSlice, Endpoints};

pub(super) fn fill(endpoints: &mut Endpoints) {
    for port in endpoints.subsets.iter_mut().flat_map(|subset| &mut subset.ports) {
        port.name.take_if(|name| name.is_empty());
        set_if_empty(&mut port.protocol, "TCP");
    }
}

pub(super) fn fill_slice(slice: &mut EndpointSlice) {
    for port in &mut slice.ports {
        port.name.get_or_insert_default();
        set_if_empty(&mut port.protocol, "TCP");
    }
}
