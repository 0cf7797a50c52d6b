"""Fence agent that replaces fence_xvm and fence_virt (fence-agents, agents/virt/client).

The program is installed as `unisono-fence-virt` and also runs under the two original names.
`options` parses its arguments, and `transports.send_request` performs one request. The agent never
accepts a response that belongs to another request, and sends nothing without a key unless the user
asks for that.

The cluster starts a new process for every request, so this package must import nothing that an
ordinary request does not need.
"""
