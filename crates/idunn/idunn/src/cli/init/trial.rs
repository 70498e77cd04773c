//! Decides whether a project's recipe can have a trial run.
//!
//! A trial run has no network, so a program that needs an external database to start would always fail it.

use super::{Result, read_text};
use std::path::Path;

const MANIFESTS: [&str; 6] = ["requirements.txt", "pyproject.toml", "package.json", "Cargo.toml", "go.mod", "Gemfile"];

/// Words in the names of packages and Django engines that reach a database server.
const DATABASE_WORDS: [&str; 23] = [
    "aiomysql",
    "asyncpg",
    "ioredis",
    "mariadb",
    "mongodb",
    "mongoose",
    "mssql",
    "mysql",
    "mysql2",
    "mysqlclient",
    "oracledb",
    "pg",
    "pg8000",
    "pgx",
    "postgis",
    "postgres",
    "postgresql",
    "pq",
    "psycopg",
    "psycopg2",
    "pymongo",
    "pymysql",
    "redis",
];

/// Returns the reason that a text suggests an external database. `name` identifies the text.
pub(super) fn find_database(name: &str, text: &str) -> Option<String> {
    let code = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let mut words = code.flat_map(|line| line.split(|character: char| !character.is_ascii_alphanumeric()));
    let word = words.find(|word| DATABASE_WORDS.iter().any(|known| known.eq_ignore_ascii_case(word)))?;
    Some(format!("{name} names {word}"))
}

/// Returns the reason that a project's dependencies suggest an external database.
pub(super) fn find_database_client(directory: &Path) -> Result<Option<String>> {
    for name in MANIFESTS {
        if let Some(reason) = read_text(&directory.join(name))?.and_then(|text| find_database(name, &text)) {
            return Ok(Some(reason));
        }
    }
    Ok(None)
}

/// Returns the recipe's lines that turn the trial run off for `reason`.
pub(super) fn recipe_lines(reason: &str) -> String {
    format!("# A trial run could not reach an external database: {reason}.\ntrial = false")
}
