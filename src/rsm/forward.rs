//! The macro with which a wrapper forwards the methods of a state machine.
//!
//! Invariant: the macro lists every method of the trait. Clippy's `missing_trait_methods` checks
//! that on the boxed machine, in `services/hosted.rs`.

// The crate that uses the macro need not depend on `bytes`.
pub use bytes::Bytes;

pub use super::limits::Shortage;

/// Forwards the methods of [`StateMachine`](crate::rsm::StateMachine) to a wrapped machine,
/// including those that later releases add.
///
/// ```
/// use indelible::rsm::{Context, StateMachine, forward_state_machine};
///
/// struct Logged<M> {
///     inner: M,
/// }
///
/// impl<M: StateMachine> StateMachine for Logged<M> {
///     forward_state_machine!(to inner, except [apply]);
///
///     fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
///         eprintln!("slot {}: {} bytes", context.at, command.len());
///         self.inner.apply(context, command)
///     }
/// }
/// ```
///
/// `to` names a field, or two methods that borrow the machine: `to inner() and inner_mut()`.
///
/// `except` is optional, and lists the methods that are not forwarded. The wrapper defines those
/// itself, or gets the trait's defaults. Defining a method that is not listed does not compile.
///
/// In that list, `snapshot` stands for all six methods that cover the whole state: `snapshot`,
/// `freeze`, `state_hash`, `restore`, `try_restore` and `restore_from`. A wrapper with replicated
/// state of its own must list it, because any of the six would leave that state out if forwarded.
/// Likewise, `cut` includes `read_for_cut`.
#[doc(hidden)]
#[macro_export]
macro_rules! __forward_state_machine {
    (to $get:ident() and $get_mut:ident() $(, except [$($own:ident),* $(,)?])?) => {
        $crate::rsm::forward::methods!(self, self.$get(), self.$get_mut(), [$($($own)*)?]);
    };
    (to $field:tt $(, except [$($own:ident),* $(,)?])?) => {
        $crate::rsm::forward::methods!(self, &self.$field, &mut self.$field, [$($($own)*)?]);
    };
}

#[doc(inline)]
pub use __forward_state_machine as forward_state_machine;

/// Defines each method that is not in the list `$own`. Macro hygiene demands that `self` comes from
/// the same place as the expressions that borrow the machine.
#[doc(hidden)]
#[macro_export]
macro_rules! __forward_methods {
    ($self:ident, $inner:expr, $inner_mut:expr, $own:tt) => {
        $crate::rsm::forward::unless_listed! { apply $own {
            fn apply(
                &mut $self,
                context: &mut $crate::rsm::Context<'_>,
                command: &[u8],
            ) -> Vec<u8> {
                $crate::rsm::StateMachine::apply($inner_mut, context, command)
            }
        }}
        $crate::rsm::forward::unless_listed! { query $own {
            fn query(&$self, query: &[u8], archive: &$crate::rsm::Archive) -> Vec<u8> {
                $crate::rsm::StateMachine::query($inner, query, archive)
            }
        }}
        $crate::rsm::forward::unless_listed! { snapshot $own {
            fn snapshot(&$self) -> Vec<u8> {
                $crate::rsm::StateMachine::snapshot($inner)
            }
            fn restore(&mut $self, snapshot: &[u8]) {
                $crate::rsm::StateMachine::restore($inner_mut, snapshot);
            }
            fn try_restore(&mut $self, snapshot: &[u8]) -> ::std::result::Result<(), String> {
                $crate::rsm::StateMachine::try_restore($inner_mut, snapshot)
            }
            fn restore_from(
                &mut $self,
                snapshot: &mut dyn ::std::io::Read,
            ) -> ::std::result::Result<(), String> {
                $crate::rsm::StateMachine::restore_from($inner_mut, snapshot)
            }
            fn freeze(&$self) -> Option<Box<dyn $crate::rsm::FrozenState>> {
                $crate::rsm::StateMachine::freeze($inner)
            }
            fn state_hash(&$self) -> Option<u64> {
                $crate::rsm::StateMachine::state_hash($inner)
            }
        }}
        $crate::rsm::forward::unless_listed! { service $own {
            fn service(&$self) -> &'static str {
                $crate::rsm::StateMachine::service($inner)
            }
        }}
        $crate::rsm::forward::unless_listed! { admit $own {
            fn admit(&$self, command: &$crate::rsm::forward::Bytes) -> $crate::rsm::forward::Bytes {
                $crate::rsm::StateMachine::admit($inner, command)
            }
        }}
        $crate::rsm::forward::unless_listed! { guard $own {
            fn guard(&$self) -> $crate::rsm::Guard {
                $crate::rsm::StateMachine::guard($inner)
            }
        }}
        $crate::rsm::forward::unless_listed! { end $own {
            fn end(&mut $self, context: &mut $crate::rsm::Context<'_>) {
                $crate::rsm::StateMachine::end($inner_mut, context);
            }
        }}
        $crate::rsm::forward::unless_listed! { is_owner $own {
            fn is_owner(&$self, session: $crate::paxos::ClientId) -> bool {
                $crate::rsm::StateMachine::is_owner($inner, session)
            }
        }}
        $crate::rsm::forward::unless_listed! { deadline $own {
            fn deadline(&$self) -> Option<u64> {
                $crate::rsm::StateMachine::deadline($inner)
            }
        }}
        $crate::rsm::forward::unless_listed! { wake $own {
            fn wake(&mut $self, context: &mut $crate::rsm::Context<'_>) {
                $crate::rsm::StateMachine::wake($inner_mut, context);
            }
        }}
        $crate::rsm::forward::unless_listed! { set_time_back $own {
            fn set_time_back(&mut $self, from_ms: u64, to_ms: u64) {
                $crate::rsm::StateMachine::set_time_back($inner_mut, from_ms, to_ms);
            }
        }}
        $crate::rsm::forward::unless_listed! { newest_version $own {
            fn newest_version(&$self) -> u32 {
                $crate::rsm::StateMachine::newest_version($inner)
            }
        }}
        $crate::rsm::forward::unless_listed! { required_version $own {
            fn required_version(&$self, command: &[u8]) -> u32 {
                $crate::rsm::StateMachine::required_version($inner, command)
            }
        }}
        $crate::rsm::forward::unless_listed! { activate $own {
            fn activate(&mut $self, version: u32) {
                $crate::rsm::StateMachine::activate($inner_mut, version);
            }
        }}
        $crate::rsm::forward::unless_listed! { refusal $own {
            fn refusal(&$self, command: &[u8], why: &str) -> Vec<u8> {
                $crate::rsm::StateMachine::refusal($inner, command, why)
            }
        }}
        $crate::rsm::forward::unless_listed! { shown $own {
            fn shown(
                &$self,
                slot: $crate::paxos::Slot,
                entry: $crate::rsm::forward::Bytes,
            ) -> $crate::rsm::forward::Bytes {
                $crate::rsm::StateMachine::shown($inner, slot, entry)
            }
        }}
        $crate::rsm::forward::unless_listed! { check_cut $own {
            fn check_cut(&$self) -> ::std::result::Result<(), String> {
                $crate::rsm::StateMachine::check_cut($inner)
            }
        }}
        $crate::rsm::forward::unless_listed! { cut $own {
            fn cut(&mut $self, first: $crate::paxos::Slot, archive: &$crate::rsm::Archive) {
                $crate::rsm::StateMachine::cut($inner_mut, first, archive);
            }
            fn read_for_cut(&$self, first: $crate::paxos::Slot, archive: &$crate::rsm::Archive) {
                $crate::rsm::StateMachine::read_for_cut($inner, first, archive);
            }
        }}
        $crate::rsm::forward::unless_listed! { entry_time_ms $own {
            fn entry_time_ms(&$self, entry: &[u8]) -> Option<u64> {
                $crate::rsm::StateMachine::entry_time_ms($inner, entry)
            }
        }}
        $crate::rsm::forward::unless_listed! { adds_history $own {
            fn adds_history(&$self, command: &[u8]) -> bool {
                $crate::rsm::StateMachine::adds_history($inner, command)
            }
        }}
        $crate::rsm::forward::unless_listed! { tables $own {
            fn tables(&$self) -> Vec<$crate::rsm::TableUsage> {
                $crate::rsm::StateMachine::tables($inner)
            }
        }}
        $crate::rsm::forward::unless_listed! { shortage $own {
            fn shortage(
                &$self,
                session: $crate::paxos::ClientId,
                command: &[u8],
            ) -> Option<$crate::rsm::forward::Shortage> {
                $crate::rsm::StateMachine::shortage($inner, session, command)
            }
        }}
        $crate::rsm::forward::unless_listed! { elapses_from $own {
            fn elapses_from(&$self) -> Option<u32> {
                $crate::rsm::StateMachine::elapses_from($inner)
            }
        }}
        $crate::rsm::forward::unless_listed! { expiring_rows $own {
            fn expiring_rows(&$self) -> usize {
                $crate::rsm::StateMachine::expiring_rows($inner)
            }
        }}
        $crate::rsm::forward::unless_listed! { elapse $own {
            fn elapse(&mut $self, measured_ms: u64) {
                $crate::rsm::StateMachine::elapse($inner_mut, measured_ms);
            }
        }}
        $crate::rsm::forward::unless_listed! { set_clock $own {
            fn set_clock(&$self, clock_ms: u64) {
                $crate::rsm::StateMachine::set_clock($inner, clock_ms);
            }
        }}
    };
}

/// Expands to the given methods, unless their name is in the list. A macro can compare two names
/// only by a rule for each.
#[doc(hidden)]
#[macro_export]
macro_rules! __unless_listed {
    (apply [apply $($rest:ident)*] $methods:tt) => {};
    (query [query $($rest:ident)*] $methods:tt) => {};
    (snapshot [snapshot $($rest:ident)*] $methods:tt) => {};
    (service [service $($rest:ident)*] $methods:tt) => {};
    (admit [admit $($rest:ident)*] $methods:tt) => {};
    (guard [guard $($rest:ident)*] $methods:tt) => {};
    (end [end $($rest:ident)*] $methods:tt) => {};
    (is_owner [is_owner $($rest:ident)*] $methods:tt) => {};
    (deadline [deadline $($rest:ident)*] $methods:tt) => {};
    (wake [wake $($rest:ident)*] $methods:tt) => {};
    (set_time_back [set_time_back $($rest:ident)*] $methods:tt) => {};
    (newest_version [newest_version $($rest:ident)*] $methods:tt) => {};
    (required_version [required_version $($rest:ident)*] $methods:tt) => {};
    (activate [activate $($rest:ident)*] $methods:tt) => {};
    (refusal [refusal $($rest:ident)*] $methods:tt) => {};
    (shown [shown $($rest:ident)*] $methods:tt) => {};
    (check_cut [check_cut $($rest:ident)*] $methods:tt) => {};
    (cut [cut $($rest:ident)*] $methods:tt) => {};
    (entry_time_ms [entry_time_ms $($rest:ident)*] $methods:tt) => {};
    (adds_history [adds_history $($rest:ident)*] $methods:tt) => {};
    (tables [tables $($rest:ident)*] $methods:tt) => {};
    (shortage [shortage $($rest:ident)*] $methods:tt) => {};
    (elapses_from [elapses_from $($rest:ident)*] $methods:tt) => {};
    (expiring_rows [expiring_rows $($rest:ident)*] $methods:tt) => {};
    (elapse [elapse $($rest:ident)*] $methods:tt) => {};
    (set_clock [set_clock $($rest:ident)*] $methods:tt) => {};
    ($name:ident [$other:ident $($rest:ident)*] $methods:tt) => {
        $crate::rsm::forward::unless_listed! { $name [$($rest)*] $methods }
    };
    ($name:ident [] { $($methods:tt)* }) => { $($methods)* };
}

pub use {__forward_methods as methods, __unless_listed as unless_listed};

#[cfg(test)]
mod tests {
    use crate::rsm::versions::testing::Counter;
    use crate::rsm::{Archive, Context, StateMachine, forward_state_machine};

    /// A wrapper with replicated state: the number of commands, in the last byte of its snapshot.
    struct Counted(Counter, u8);

    impl StateMachine for Counted {
        forward_state_machine!(to 0, except [apply, snapshot]);

        fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
            self.1 += 1;
            self.0.apply(context, command)
        }

        fn snapshot(&self) -> Vec<u8> {
            [self.0.snapshot(), vec![self.1]].concat()
        }

        fn restore(&mut self, snapshot: &[u8]) {
            let (count, inner) = snapshot.split_last().expect("a count");
            self.0.restore(inner);
            self.1 = *count;
        }
    }

    /// Fails if `restore_from` or `try_restore` is forwarded although `snapshot` is listed, or if
    /// the methods that are not listed get the trait's defaults.
    #[test]
    fn a_wrapper_with_a_snapshot_of_its_own_restores_it_itself() {
        let mut wrapper = Counted(Counter::knowing(2), 0);
        wrapper.apply(&mut Context::new(Default::default(), &mut Archive::default()), b"add");
        let mut restored = Counted(Counter::knowing(2), 0);
        restored.restore_from(&mut &wrapper.snapshot()[..]).expect("its own snapshot");
        assert_eq!(restored.snapshot(), [1, 1]);
        assert_eq!(restored.newest_version(), 2);
    }
}
