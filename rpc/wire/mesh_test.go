package wire_test

import (
	"math"
	"testing"

	"lictor/rpc/wire"
)

func TestMeshSettingsThatCannotBeGivenBack(t *testing.T) {
	nested := func(levels int) map[string]any {
		m := map[string]any{"list": []any{1.5, "x", nil, true}}
		for range levels {
			m = map[string]any{"a": m}
		}
		return m
	}
	for name, tc := range map[string]struct {
		proxy *wire.ProxySettings
		ok    bool
	}{
		"none":                  {nil, true},
		"some levels":           {&wire.ProxySettings{Config: nested(8)}, true},
		"too deep":              {&wire.ProxySettings{Config: nested(40)}, false},
		"an upstream":           {&wire.ProxySettings{Upstreams: []wire.ProxyUpstream{{Config: nested(40)}}}, false},
		"an extension":          {&wire.ProxySettings{EnvoyExtensions: []wire.EnvoyExtension{{Arguments: nested(40)}}}, false},
		"a number JSON has not": {&wire.ProxySettings{Config: map[string]any{"a": math.NaN()}}, false},
	} {
		if err := (wire.MeshSettings{Proxy: tc.proxy}).Check(); (err == nil) != tc.ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestMeshSettingsEqual(t *testing.T) {
	withPort := func(port int) wire.MeshSettings {
		return wire.MeshSettings{Ports: []wire.ServicePort{{Name: "http", Port: port}}}
	}
	var none wire.MeshSettings
	for name, row := range map[string]struct {
		a, b wire.MeshSettings
		want bool
	}{
		"none and an empty list": {none, wire.MeshSettings{Ports: []wire.ServicePort{}}, true},
		"none and Ports":         {none, withPort(80), false},
		"none and Proxy":         {none, wire.MeshSettings{Proxy: &wire.ProxySettings{}}, false},
		"none and Connect":       {none, wire.MeshSettings{Connect: &wire.ConnectSettings{}}, false},
		"none and AI":            {none, wire.MeshSettings{AI: &wire.AISettings{}}, false},
		"the same port":          {withPort(80), withPort(80), true},
		"different ports":        {withPort(80), withPort(81), false},
	} {
		if got, reversed := row.a.Equal(row.b), row.b.Equal(row.a); got != row.want || reversed != row.want {
			t.Errorf("%s: %t, reversed %t, want %t", name, got, reversed, row.want)
		}
	}
}
