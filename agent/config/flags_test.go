package config

import (
	"testing"
	"time"
)

func TestParseFlagDuration(t *testing.T) {
	const day = 24 * time.Hour
	for text, want := range map[string]time.Duration{
		"0": 0, "0d": 0, "90s": 90 * time.Second, "-1h": -time.Hour, "30d": 30 * day, "+1d": day, "1.5d": 36 * time.Hour,
		"1d12h30m": 36*time.Hour + 30*time.Minute, "-1d12h": -36 * time.Hour, "106751d": 106751 * day,
	} {
		if got, err := ParseFlagDuration(text); err != nil || got != want {
			t.Errorf("%q: %s, %v, want %s", text, got, err, want)
		}
	}
	for _, text := range []string{"", "d", ".d", "30", "1d2", "1d1d", "1h1d", "1d-1h", "1 d", "1days", "1w", "106752d", "106751d24h"} {
		if got, err := ParseFlagDuration(text); err == nil {
			t.Errorf("%q is %s", text, got)
		}
	}
}

func TestEveryDurationFlagTakesDays(t *testing.T) {
	tried := 0
	for _, f := range flagKeys {
		if schema().lookup(f.key).kind != kindDuration {
			continue
		}
		tried++
		c, err := loadText(t, "a.hcl", "", "-"+f.name+"=2d")
		if err != nil || len(c.Faults) > 0 {
			t.Errorf("-%s=2d: %v, %+v", f.name, err, c)
		} else if got := c.builder.duration(f.key); got != 48*time.Hour {
			t.Errorf("-%s=2d is %s", f.name, got)
		}
	}
	if tried == 0 {
		t.Error("no flag takes a duration")
	}
}
