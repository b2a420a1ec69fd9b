//! Tests of durability: power cuts, full, slow and failing disks, and the order of syncs and sends.

mod almost_full;
mod bad_sectors;
mod damage_table;
mod growth;
mod long_values;
mod node_disk;
pub(crate) mod power;
mod salvage;
mod slow_disks;
pub(crate) mod store;
mod sync_order;
mod volumes;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        almost_full::tests(),
        bad_sectors::tests(),
        damage_table::tests(),
        growth::tests(),
        long_values::tests(),
        node_disk::tests(),
        power::tests(),
        salvage::tests(),
        slow_disks::tests(),
        store::tests(),
        sync_order::tests(),
        volumes::tests(),
    ];
    parts.into_iter().flatten().collect()
}
