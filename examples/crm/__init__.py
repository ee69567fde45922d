"""A CRM sync that serves 300 customers. Run it with `make crm`."""
