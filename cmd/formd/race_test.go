//go:build race

package main

// hostilePeak is the most memory that an attacked node may use, with the race detector's overhead.
const hostilePeak = 1 << 30
