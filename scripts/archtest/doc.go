// Package archtest contains the tests of the repository as a whole. They enforce the rooms and their imports, the
// purity of the core, fuzz targets for parsers, and the links in the docs.
package archtest
