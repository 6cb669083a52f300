//! Tests that a service takes no name but `service/NAME`, and refuses what relied on other names.

use super::Site;

#[test]
fn a_service_and_applications_with_its_names_do_not_wait_for_each_other() {
    let site = Site::start();
    let _application = site.spawn(1, "elect a -- sleep 1d");
    site.until("a", "running [n2] []");

    let _supervisor = site.serve(0, "units: [a]");
    site.until("db", "running [n1] []");
    for line in ["lock db", "lock db --slots 3", "elect db"] {
        site.expect(0, &format!("{line} --wait 0s -- true"));
    }
}

#[test]
fn a_removed_setting_or_option_starts_nothing_and_names_the_step() {
    let site = Site::start();
    for (setting, step) in [
        ("replaces: [quorumd-lock@data]", "disable the units that it names on all hosts"),
        ("follows: {election: address/web}", "write `election: service/web`"),
    ] {
        let said = site.expect(2, &site.configure(2, &format!("units: [a]\n{setting}")));
        assert!(said.contains(step), "{said}");
    }

    for line in [
        "elect a --unit a.service --value n3 --ttl auto --pause 10s",
        "lock a --unit quorumd-lock@a.service --ttl auto --pause 10s",
        "lock a --as-unit quorumd-lock@a.service",
        "address web --notes .",
    ] {
        let said = site.expect(2, line);
        assert!(said.contains("with quorumd-service@NAME"), "{said}");
    }
    assert_eq!(site.log(), "");
}
