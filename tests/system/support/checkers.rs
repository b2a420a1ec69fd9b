//! Scripts from npm that check pages in the browser. `make tools` installs them.

use std::fs;

use libtest_mimic::Failed;
use serde_json::json;

use super::browser::Browser;
use super::need::Need;

const AXE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/target/node/node_modules/axe-core/axe.min.js");

/// A script that defines the function `jsQR`.
pub(crate) const QR_READER: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/target/node/node_modules/jsqr/dist/jsQR.js");

/// The requirements of a test that uses these scripts.
pub(crate) const NEEDS: &[Need] =
    &[Need::Browser, Need::Program("chromedriver"), Need::Tool(AXE), Need::Tool(QR_READER)];

impl Browser {
    /// Checks that the page, as it shows now, violates no rule of axe-core.
    pub(crate) fn check_accessibility(&self) -> Result<(), Failed> {
        if self.run("return !window.axe")? == json!(true) {
            self.run(&fs::read_to_string(AXE)?)?;
        }
        // The live view has hundreds of like steps. On a busy machine, a run outlasts a script.
        self.run(
            "window.report = null;
             axe.run({ exclude: '#steps > :nth-child(n + 9)' }, { resultTypes: ['violations'] })
                .then(it => { report = it; })",
        )?;
        self.wait_for("report")?;
        let list =
            "report.violations.flatMap(({ id, nodes }) => nodes.map(it => id + ' ' + it.target))";
        assert_eq!(self.run(&format!("return {list}"))?, json!([]));
        Ok(())
    }
}
