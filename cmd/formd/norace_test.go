//go:build !race

package main

// hostilePeak is the most memory that an attacked node may use.
const hostilePeak = 192 << 20
