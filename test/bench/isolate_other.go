//go:build !linux

package main

import "errors"

func isolate(func() error) error { return errors.New("the benchmarks need Linux") }
