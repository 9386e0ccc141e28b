// Package decode has the hooks with which mapstructure reads the configuration, definitions of services,
// checks and watches, and the bodies of requests into structs.
//
// A key belongs to the field that encoding/json would use, in any spelling that Consul accepts:
// in upper or lower case, with or without underscores. Two more struct tags say what a field accepts:
//
//   - also:"Args ScriptArgs" has other names of the key.
//   - keys:"any" ignores unknown keys in the objects below the field.
//
// Every object may name its namespace and partition, as clients of the enterprise edition do. There is
// only the default one, so that has no effect.
//
// A key whose value is null counts as missing. Other values are never converted, because that could
// hide a mistake: "true" is not a boolean and "80" is not a number.
//
// The errors of mapstructure quote values, which may be secret. The hooks therefore check every value
// first, and their errors say only which key is wrong, and what it wants.
package decode

import (
	"errors"
	"fmt"
	"time"
)

// Into decodes a value from a JSON or HCL parser into *target. Fields without a key keep their values. If several keys are
// invalid, the error is about the first in alphabetical order.
func Into(value, target any) error { return into(&input{value: value}, target) }

// KnownInto is like Into, but ignores unknown keys.
func KnownInto(value, target any) error { return into(&input{value: value, anyKeys: true}, target) }

// UnknownKey is the error for a key that an object does not have.
type UnknownKey struct {
	Path string // of the key, such as Checks[0].Tcp
}

func (e *UnknownKey) Error() string { return fmt.Sprintf("unknown key %q", e.Path) }

// Ignored is the type of a field whose keys may have any value, and have no effect.
type Ignored struct{}

// Signed is a duration that may be negative.
type Signed time.Duration

// into returns the error that the hooks have recorded in d.err, and never an error of mapstructure, which may quote a value.
func into(in *input, target any) error {
	d := newDecoder(target)
	if err := d.decode(in, target); err != nil && d.err == nil {
		return errors.New("does not have the expected form")
	}
	return d.err
}
