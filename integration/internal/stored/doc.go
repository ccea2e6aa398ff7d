// Package stored tests that the present code reads what each release has stored.
//
// testdata has one set for each entry of process.Releases, and one for store format 7. The program
// generate, built at that commit, has written it with the types of package shop. A set is never
// written again. If a test fails, then users cannot read their data either, so mend the product.
//
// integration/README.md says what a set has, and how to add one.
package stored
