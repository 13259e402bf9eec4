// Package archtest contains the tests of the repository as a whole. They enforce the imports and
// the purity that the table in packages.md declares, fuzz targets for parsers, and the links in the docs.
package archtest
