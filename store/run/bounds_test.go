package run

import (
	"slices"
	"strings"
	"testing"
)

func TestBoundsOfImageAndProjectSettings(t *testing.T) {
	alias := []Alias{{Name: "my_db.local", Instance: "shop-db"}}
	largest := Settings{
		StartPeriod: MaxStartPeriod, Image: strings.Repeat("a", MaxImageName),
		Project: strings.Repeat("a", 63), Aliases: slices.Repeat(alias, MaxAliases),
	}
	if err := largest.Check(); err != nil {
		t.Error(err)
	}
	for name, s := range map[string]Settings{
		"negative start period":  {StartPeriod: -1},
		"long start period":      {StartPeriod: MaxStartPeriod + 1},
		"long image name":        {Image: largest.Image + "a"},
		"escape in image name":   {Image: "a\x1b[2J"},
		"long project":           {Project: largest.Project + "a"},
		"project with a dot":     {Project: "a.b"},
		"many aliases":           {Aliases: slices.Repeat(alias, MaxAliases+1)},
		"newline in alias name":  {Aliases: []Alias{{Name: "a\nb", Instance: "db"}}},
		"alias with no instance": {Aliases: []Alias{{Name: "db"}}},
	} {
		if s.Check() == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}
