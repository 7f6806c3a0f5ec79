// Package resptest reads Redis replies for tests that check their exact encoding. A client library
// hides the differences that these tests are about, such as those between a status and a string, an
// array and a set, or the null values of RESP2 and RESP3. It also cannot send inline commands.
package resptest
