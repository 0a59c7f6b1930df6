// Package common is empty. It lets "go mod tidy" resolve a backend of flannel that is not built.
package common
