// Package diagnosis is the one place that judges a cluster's health.
package diagnosis
