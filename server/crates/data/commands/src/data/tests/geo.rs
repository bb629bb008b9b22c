//! Geospatial commands.

use std::collections::BTreeSet;

use carousel_protocol::resp::Reply;

use super::TestShard;

#[test]
fn positions_are_stored_as_scores() {
    TestShard::new().check(
        r#"GEOADD g 13.405 52.52 berlin 2.3522 48.8566 paris -0.1276 51.5072 london => :3
        GEOADD g NX 0 0 berlin 16.3738 48.2082 vienna => :1
        GEOADD g XX CH 16.37 48.2 vienna 0 0 nowhere => :1
        ZSCORE g berlin => "3673983950397063"
        GEOPOS g berlin nowhere => [["13.40500205755233765", "52.51999907056681138"], (nil)]
        GEOPOS missing a => [(nil)]
        GEOHASH g berlin london nowhere => ["u33dc0cppj0", "gcpvj0e54w0", (nil)]
        GEODIST g berlin paris => "877711.1349"
        GEODIST g berlin paris mi => "545.3858"
        GEODIST g berlin nowhere => (nil)
        GEOADD edge 180 85.05112878 ne -180 -85.05112878 sw => :2
        GEOPOS edge ne sw => [["180", "85.0511287799999991"], ["-179.99999731779098511", "-85.05112751263942528"]]"#,
    );
}

#[test]
fn searches_find_members_in_circles_and_boxes() {
    TestShard::new().check(
        r#"GEOADD g 13.405 52.52 berlin 2.3522 48.8566 paris -0.1276 51.5072 london 16.3738 48.2082 vienna => :4
        GEOSEARCH g FROMLONLAT 8 50 BYRADIUS 700 km => ["paris", "vienna", "berlin", "london"]
        GEOSEARCH g FROMMEMBER paris BYRADIUS 900 km DESC WITHDIST => [["berlin", "877.7111"], ["london", "343.6268"], ["paris", "0.0000"]]
        GEOSEARCH g FROMMEMBER paris BYBOX 2200 200 km ASC => ["paris", "vienna"]
        GEORADIUS_RO g 8 50 700 km COUNT 1 WITHHASH WITHCOORD => [["paris", :3663832779122514, ["2.35219806432723999", "48.8565995303492997"]]]
        GEORADIUS g 8 50 700 km COUNT 1 ANY => ["paris"]
        GEORADIUSBYMEMBER_RO g berlin 0 m => ["berlin"]
        GEORADIUSBYMEMBER missing berlin 1 m => []
        GEOSEARCHSTORE near g FROMMEMBER paris BYRADIUS 400 km => :2
        GEOHASH near london => ["gcpvj0e54w0"]
        GEORADIUSBYMEMBER g paris 900 km STOREDIST near => :3
        ZRANGE near 0 -1 => ["paris", "london", "berlin"]
        ZCOUNT near 343 345 => :1
        GEORADIUS g 100 0 1 km STORE near => :0
        EXISTS near => :0"#,
    );
}

#[test]
fn bad_arguments_are_refused() {
    TestShard::new().check(
        r#"GEOADD g 1 1 a => :1
        GEOADD g 2 2 b 181 1 c => -ERR invalid longitude,latitude pair 181.000000,1.000000
        ZCARD g => :1
        GEOADD g 1 1 a 2 => -ERR syntax error
        GEOADD g NX XX 1 1 a => -ERR syntax error
        GEOADD g nan 1 a => -ERR value is not a valid float
        GEODIST g a a yd => -ERR unsupported unit provided. please use M, KM, FT, MI
        GEORADIUS g 1 1 -1 m => -ERR radius cannot be negative
        GEORADIUS g 1 1 1 m COUNT 0 => -ERR COUNT must be > 0
        GEORADIUS g 1 1 1 m ANY => -ERR the ANY argument requires COUNT argument
        GEORADIUS g 1 1 1 m STORE d WITHDIST => -ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options
        GEORADIUS_RO g 1 1 1 m STORE d => -ERR syntax error
        GEORADIUSBYMEMBER g b 1 m => -ERR could not decode requested zset member
        GEOSEARCH g FROMMEMBER a FROMLONLAT 1 1 BYRADIUS 1 m => -ERR syntax error
        GEOSEARCH g FROMMEMBER a ASC ASC ASC => -ERR exactly one of BYRADIUS and BYBOX can be specified for GEOSEARCH
        GEOSEARCH g FROMMEMBER a BYBOX 1 x m => -ERR need numeric height
        SET s text => OK
        GEOPOS s a => -WRONGTYPE Operation against a key holding the wrong kind of value"#,
    );
}

/// The grid must not hide a member, also at the date line and near the poles.
#[test]
fn a_search_finds_the_same_members_as_measuring_each() {
    let mut shard = TestShard::new();
    let spread = |n: u32, step: f64, max: f64| ((f64::from(n) * step).fract() * 2.0 - 1.0) * max;
    let members: Vec<_> = (0..300).map(|n| n.to_string()).collect();
    let points =
        (0..300).map(|n| format!(" {} {} {n}", spread(n, 0.754_877, 179.9), spread(n, 0.569_84, 85.0)));
    assert_eq!(shard.run(&format!("GEOADD g{}", points.collect::<String>())), ":300");
    let everything = shard.run("GEORADIUS g 0 0 inf m");
    assert_eq!(everything.split(',').count(), members.len());
    for centre in members.iter().step_by(7) {
        let mut search = |radius_km: u32| {
            let request = format!("GEORADIUSBYMEMBER g {centre} {radius_km} km WITHDIST");
            let Reply::Array(found) = shard.reply(&request.split(' ').map(str::as_bytes).collect::<Vec<_>>())
            else {
                panic!("{request}")
            };
            found.iter().map(super::show).collect::<BTreeSet<_>>()
        };
        let all = search(30_000);
        assert_eq!(all.len(), members.len());
        let distance = |found: &str| found.split('"').nth(3).unwrap().parse::<f64>().unwrap();
        for radius_km in [300, 1000, 2400, 4900, 9000] {
            let expected = all.iter().filter(|found| distance(found) <= radius_km.into()).cloned().collect();
            assert_eq!(search(radius_km), expected, "{radius_km} km around {centre}");
        }
    }
}
