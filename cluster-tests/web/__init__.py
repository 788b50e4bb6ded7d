"""Sites beside nginx: real applications (`apps`), and each feature in an everyday event (`compare`)."""
