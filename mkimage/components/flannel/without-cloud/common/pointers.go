// Package common is a stub of the Tencent Cloud SDK, which one backend of flannel imports.
package common

// StringPtr returns a pointer to a copy of value.
func StringPtr(value string) *string { return &value }

// BoolPtr returns a pointer to a copy of value.
func BoolPtr(value bool) *bool { return &value }

// StringPtrs returns pointers to copies of values.
func StringPtrs(values []string) []*string {
	var pointers []*string
	for _, value := range values {
		pointers = append(pointers, &value)
	}
	return pointers
}
