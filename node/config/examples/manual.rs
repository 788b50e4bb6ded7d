//! Regenerates the key reference in cygnet-config(5): `make manual`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/man/cygnet-config.5.md");
    std::fs::write(path, cygnet_config::manual(&std::fs::read_to_string(path)?)?)?;
    Ok(())
}
