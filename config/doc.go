// Package config builds a validated [Config] from flags, environment variables and a configuration
// file.
//
// # Precedence
//
// Each setting is taken from the first of these sources that specifies it:
//
//  1. a command-line flag (--data-dir),
//  2. a non-empty environment variable (STARLING_DATA_DIR),
//  3. the file named by --config or STARLING_CONFIG (data_dir, in YAML or TOML),
//  4. the default.
//
// Values from all four sources are converted to text and parsed by the same code, so a value means
// the same in every source.
//
// # Invariants
//
//  1. The table in fields.go is the only list of settings. Flags, environment variables, file
//     keys, [Config.Settings] and docs/reference/configuration.md are generated from it or checked
//     against it by a test.
//  2. [Load] never returns a Config that violates a limit in that table.
//  3. A misspelled setting is never silently ignored. An unknown key in the file is an error,
//     and so is an unknown STARLING_ variable that resembles a known one. The error suggests
//     the closest name. Other STARLING_ variables, such as the ones that Kubernetes defines
//     for a Service named starling, are listed in [Config].Ignored.
//  4. Load reports all the problems that it can detect, not just the first.
//
// This is the only package that imports viper. It depends only on utility packages under internal/.
package config
